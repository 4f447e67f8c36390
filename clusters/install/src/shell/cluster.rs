//! A connection to a Kubernetes cluster.

use std::path::Path;
use std::time::Duration;
use std::{env, fmt};

use kube::Client;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};

use super::error::Error;
use super::login::Login;
use crate::api_proxy::ProxySettings;

/// Timeout for reading an answer of the API server. Watches use a separate client, because an idle watch may
/// receive nothing for longer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Clients for one API server. Exec plugins in the kubeconfig (`aws`, `gke-gcloud-auth-plugin`, `kubelogin`)
/// are supported.
#[derive(Clone)]
pub struct Cluster {
    context: String,
    client: Client,
    watching: Client,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("context", &self.context)
            .finish_non_exhaustive()
    }
}

/// Checks that the kubeconfig has `context`. It runs no login plugin.
///
/// # Errors
/// [`Error::Context`] if it has not, or cannot be read.
pub fn require_context(context: &str, kubeconfig: Option<&Path>) -> Result<(), Error> {
    let file = read_kubeconfig(context, kubeconfig)?;

    match file.contexts.iter().any(|known| known.name == context) {
        true => Ok(()),
        false => Err(Error::Context {
            context: context.to_owned(),
            reason: "the kubeconfig has none of this name".to_owned(),
        }),
    }
}

fn read_kubeconfig(context: &str, kubeconfig: Option<&Path>) -> Result<Kubeconfig, Error> {
    let read = match kubeconfig {
        Some(file) => Kubeconfig::read_from(file),
        None => default_kubeconfig(),
    };

    read.map_err(|error| Error::Context {
        context: context.to_owned(),
        reason: match error {
            KubeconfigError::ReadConfig(cause, file) => format!("cannot read {}: {cause}", file.display()),
            error => innermost(&error),
        },
    })
}

impl Cluster {
    /// Connects to the cluster of `context`, using `kubeconfig` or the default of kubectl.
    ///
    /// # Errors
    /// [`Error::Context`] if the kubeconfig is invalid, [`Error::LoginPlugin`] if its plugin fails. No request is sent yet.
    pub async fn connect(context: &str, kubeconfig: Option<&Path>) -> Result<Self, Error> {
        let refused = |error: &dyn std::error::Error| Error::Context {
            context: context.to_owned(),
            reason: innermost(error),
        };
        let options = KubeConfigOptions {
            context: Some(context.to_owned()),
            ..KubeConfigOptions::default()
        };
        let file = read_kubeconfig(context, kubeconfig)?;
        let proxy = proxy_settings(&file, context);
        let mut config = kube::Config::from_custom_kubeconfig(file, &options)
            .await
            .map_err(|error| match error {
                KubeconfigError::ParseNoProxy(cause) => Error::NoProxy(cause.to_string()),
                KubeconfigError::ParseProxyUrl(cause) => Error::ProxyUrl(cause),
                error => refused(&error),
            })?;
        config.proxy_url = proxy.choose(&config.cluster_url).map_err(Error::ProxyUrl)?;
        config.connect_timeout = Some(CONNECT_TIMEOUT);

        let login = Login::new(&config, context)?;
        let watching = login.client(config.clone()).map_err(|error| refused(&error))?;
        config.read_timeout = Some(READ_TIMEOUT);
        let client = login.client(config).map_err(|error| refused(&error))?;
        Ok(Self {
            context: context.to_owned(),
            client,
            watching,
        })
    }

    /// Name of the kubeconfig context.
    #[must_use]
    pub fn context(&self) -> &str {
        &self.context
    }

    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }

    /// The client for watches, without a read timeout.
    pub(crate) fn watching(&self) -> Client {
        self.watching.clone()
    }
}

/// The files of `KUBECONFIG`, or else `~/.kube/config`. As with kubectl, some of these files may be missing.
fn default_kubeconfig() -> Result<Kubeconfig, KubeconfigError> {
    let list = env::var_os("KUBECONFIG").unwrap_or_default();
    let files = env::split_paths(&list).filter(|file| !matches!(file.try_exists(), Ok(false)));
    let merged = files
        .map(Kubeconfig::read_from)
        .reduce(|merged, next| merged?.merge(next?));
    merged.unwrap_or_else(Kubeconfig::read)
}

fn proxy_settings(file: &Kubeconfig, context: &str) -> ProxySettings {
    let proxy_url = || {
        let context = file.contexts.iter().find(|named| named.name == context)?;
        let name = &context.context.as_ref()?.cluster;
        let cluster = file.clusters.iter().find(|named| named.name == *name)?;
        cluster.cluster.as_ref()?.proxy_url.clone()
    };
    let variable = |names: [&str; 2]| {
        let mut values = names.into_iter().flat_map(env::var);
        values.find(|value| !value.is_empty()).unwrap_or_default()
    };
    ProxySettings {
        proxy_url: proxy_url().unwrap_or_default(),
        https_proxy: variable(["HTTPS_PROXY", "https_proxy"]),
        no_proxy: variable(["NO_PROXY", "no_proxy"]),
    }
}

fn innermost(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
