//! Errors of commands that work on a Kubernetes cluster.

use crate::dns_hook::HookError;
use crate::objects::RenderError;
use crate::options::OptionError;
use crate::preflight::Finding;

/// Why a command failed. All commands can be repeated and then continue where they stopped.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum Error {
    #[error("cannot use context {context}: {reason}; list all contexts with `kubectl config get-contexts`")]
    Context { context: String, reason: String },
    #[error("cannot use context {context}: its login plugin `{command}` {problem}")]
    LoginPlugin {
        context: String,
        command: String,
        problem: String,
    },
    #[error(
        "cannot read NO_PROXY: {0}; list hosts and ranges with one comma between them, and none at either end"
    )]
    NoProxy(String),
    #[error(
        "HTTPS_PROXY or the kubeconfig's proxy-url is not valid: {0}; write it like http://proxy.example:3128"
    )]
    ProxyUrl(http::uri::InvalidUri),
    #[error("cannot {doing}: {reason}")]
    Api { doing: String, reason: String },
    /// The API server returned 403. Its message names the verb, the resource and the user.
    #[error(
        "not allowed to {doing}: {reason}; `tombolo install --explain-rbac` lists all required permissions"
    )]
    Forbidden { doing: String, reason: String },
    #[error("the cluster cannot join, because checks failed; nothing changed")]
    Checks(Vec<Finding>),
    #[error(transparent)]
    Dns(#[from] HookError),
    #[error(transparent)]
    Options(#[from] OptionError),
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error("timed out after {seconds} s, waiting for {what}: {why}")]
    Late { what: String, seconds: u64, why: String },
    #[error("{what} failed: {why}")]
    Stuck { what: String, why: String },
    #[error("{reason}")]
    Refused { reason: String },
}

impl Error {
    /// Converts an error of the Kubernetes client. `doing` completes the sentence "cannot …".
    pub(crate) fn api(doing: impl Into<String>, error: &kube::Error) -> Self {
        let doing = doing.into();
        match error {
            kube::Error::Api(status) if status.code == 403 => Self::Forbidden {
                doing,
                reason: status.message.clone(),
            },
            error => Self::Api {
                doing,
                reason: reason(error),
            },
        }
    }
}

/// Converts an error of a watch for the object `what`.
pub(crate) fn watch_failed(what: &str, error: &kube::runtime::wait::Error) -> Error {
    let doing = format!("watch {what}");
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(inner) = cause {
        if let Some(found) = inner.downcast_ref::<kube::Error>() {
            return Error::api(doing, found);
        }
        cause = inner.source();
    }
    Error::Api {
        doing,
        reason: error.to_string(),
    }
}

/// The message of the innermost cause. The outer ones have no details.
pub(crate) fn reason(error: &kube::Error) -> String {
    if let kube::Error::Api(status) = error {
        return status.message.clone();
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

/// Whether the object does not exist.
pub(crate) fn is_absent(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}

/// Whether the user may not make the request.
pub(crate) fn is_forbidden(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403)
}

/// Whether another client has changed the object in the meantime.
pub(crate) fn is_conflict(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 409)
}
