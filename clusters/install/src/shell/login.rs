//! Runs the login plugin of a kubeconfig once for all clients.
//!
//! On its own, `kube` runs the plugin three times for each client. A plugin can take seconds, or ask the user.

use std::io::ErrorKind;

use kube::client::middleware::AuthLayer;
use kube::client::{AuthError, ConfigExt};
use kube::config::ExecConfig;
use kube::{Client, Config};
use tower::{BoxError, Layer, service_fn};

use super::error::Error;

/// The token of a login plugin. It is renewed when it expires.
pub(super) struct Login(Option<AuthLayer>);

impl Login {
    /// Runs the plugin of `config`, if it has one.
    pub(super) fn new(config: &Config, context: &str) -> Result<Self, Error> {
        let Some(plugin) = &config.auth_info.exec else {
            return Ok(Self(None));
        };

        config.auth_layer().map(Self).map_err(|error| Error::LoginPlugin {
            context: context.to_owned(),
            command: plugin.command.clone().unwrap_or_default(),
            problem: problem(plugin, &error),
        })
    }

    /// A client that uses this login. A plugin that returns a certificate is left to `kube`, which needs it for TLS.
    pub(super) fn client(&self, mut config: Config) -> Result<Client, kube::Error> {
        let Some(token) = &self.0 else {
            return Client::try_from(config);
        };

        config.auth_info.exec = None;
        let namespace = config.default_namespace.clone();
        let anonymous = Client::try_from(config)?;
        let send = service_fn(move |request| {
            let client = anonymous.clone();
            async move { client.send(request).await.map_err(BoxError::from) }
        });

        Ok(Client::new(token.layer(send), namespace))
    }
}

/// Completes the sentence "the plugin …".
fn problem(plugin: &ExecConfig, error: &kube::Error) -> String {
    match error {
        kube::Error::Auth(AuthError::AuthExecStart(cause)) if cause.kind() == ErrorKind::NotFound => {
            let hint = plugin
                .install_hint
                .as_deref()
                .unwrap_or("Install it, or add it to the PATH");
            format!("was not found. {}", hint.trim())
        }
        // The standard output may have a token.
        kube::Error::Auth(AuthError::AuthExecRun { out, .. }) => {
            let message = String::from_utf8_lossy(&out.stderr);
            format!("failed with {}. {}", out.status, message.trim())
                .trim_end()
                .to_owned()
        }
        other => format!("failed: {}", super::error::reason(other)),
    }
}
