//! The CLI's connection options and their environment variables.

use std::ffi::OsString;
use std::path::PathBuf;

use super::client::Client;
use super::key_file::read_secret;
use crate::config::{ClientConfig, Credentials, TlsConfig};
use crate::error::ClientError;

/// The CLI's connection options. Each but `password` has an environment variable, such as `LOCKGATE_API_KEY_FILE`.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ConnectOptions {
    /// Seeds as `host:port`, separated by commas.
    pub server: Option<String>,
    /// An API key or a token. It takes precedence over `api_key_file`.
    pub api_key: Option<String>,
    /// A file with an API key or a token, which is [followed](Client::follow_key_file).
    pub api_key_file: Option<PathBuf>,
    /// A user's name.
    pub user: Option<String>,
    /// The user's password. It takes precedence over `password_file`.
    pub password: Option<String>,
    /// A file with the user's password.
    pub password_file: Option<PathBuf>,
    /// Whether to use TLS. By default, any of the options below enables it.
    pub tls: Option<bool>,
    /// As [`TlsConfig::ca_file`].
    pub tls_ca: Option<PathBuf>,
    /// As [`TlsConfig::cert_file`].
    pub tls_cert: Option<PathBuf>,
    /// As [`TlsConfig::key_file`].
    pub tls_key: Option<PathBuf>,
    /// As [`TlsConfig::server_name`].
    pub tls_server_name: Option<String>,
    /// As [`TlsConfig::quic`].
    pub quic: Option<bool>,
    /// The client's zone, as for [`Client::connect_in_zone`].
    pub zone: Option<String>,
}

impl Client {
    /// Connects as the CLI's `LOCKGATE_*` environment variables describe. [`ConnectOptions`] can override them.
    ///
    /// # Errors
    /// As [`ConnectOptions::connect`].
    pub async fn from_env() -> Result<Self, ClientError> {
        ConnectOptions::default().or_env().connect(ClientConfig::default()).await
    }
}

impl ConnectOptions {
    /// Fills the unset options from the environment, in which blank variables count as unset. Credentials that are set
    /// also override those of another method: with `user`, `LOCKGATE_API_KEY` is ignored.
    pub fn or_env(self) -> Self {
        self.or_variables(|name| std::env::var_os(format!("LOCKGATE_{name}")))
    }

    fn or_variables(self, variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let text = |name| Some(variable(name)?.to_string_lossy().into_owned()).filter(|text| !text.trim().is_empty());
        let file = |name| variable(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let is_off = |text: String| ["0", "f", "false", "n", "no", "off"].contains(&text.to_lowercase().as_str());
        let flag = |name| (!is_off(text(name)?)).then_some(true);
        let has_key = self.api_key.is_some() || self.api_key_file.is_some();
        let has_credentials = has_key || self.user.is_some() || self.password.is_some() || self.password_file.is_some();
        Self {
            server: self.server.or(text("SERVER")),
            api_key: self.api_key.or(text("API_KEY").filter(|_| !has_credentials)),
            api_key_file: self.api_key_file.or(file("API_KEY_FILE").filter(|_| !has_credentials)),
            user: self.user.or(text("USER").filter(|_| !has_key)),
            password: self.password,
            password_file: self.password_file.or(file("PASSWORD_FILE")),
            tls: self.tls.or(flag("TLS")),
            tls_ca: self.tls_ca.or(file("TLS_CA")),
            tls_cert: self.tls_cert.or(file("TLS_CERT")),
            tls_key: self.tls_key.or(file("TLS_KEY")),
            tls_server_name: self.tls_server_name.or(text("TLS_SERVER_NAME")),
            quic: self.quic.or(flag("QUIC")),
            zone: self.zone.or(text("ZONE")),
        }
    }

    /// Connects with `config`, whose seeds, credentials and TLS configuration these options replace where they are set.
    ///
    /// # Errors
    /// [`ClientError::InvalidArgument`] for conflicting options or an unreadable file; otherwise as [`Client::connect`].
    pub async fn connect(&self, config: ClientConfig) -> Result<Client, ClientError> {
        let client =
            Client::connect_in_zone(self.apply(config).await?, self.zone.as_deref().unwrap_or_default()).await?;
        if let (Some(file), None, None) = (&self.api_key_file, &self.api_key, &self.user) {
            client.follow_key_file(file);
        }
        Ok(client)
    }

    async fn apply(&self, mut config: ClientConfig) -> Result<ClientConfig, ClientError> {
        if let Some(server) = &self.server {
            config.seeds = ClientConfig::with_seeds(server.split(',').map(str::trim))?.seeds;
        }
        let tls = TlsConfig {
            ca_file: self.tls_ca.clone(),
            cert_file: self.tls_cert.clone(),
            key_file: self.tls_key.clone(),
            server_name: self.tls_server_name.clone(),
            quic: self.quic == Some(true),
        };
        config.tls = match self.tls {
            Some(false) => None,
            _ if tls != TlsConfig::default() => Some(tls),
            Some(true) => config.tls.or(Some(tls)),
            None => config.tls,
        };
        Ok(ClientConfig { credentials: self.credentials().await?.or(config.credentials), ..config })
    }

    async fn credentials(&self) -> Result<Option<Credentials>, ClientError> {
        let problem = match (secret(&self.api_key, &self.api_key_file).await?, self.user.clone()) {
            (_, None) if self.password.is_some() => "a password requires a user; set user or LOCKGATE_USER".into(),
            (key, None) => return Ok(key.map(|key| Credentials::ApiKey(key.trim().into()))),
            (Some(_), Some(user)) => format!("both an API key and the user {user:?} are set; use only one"),
            (None, Some(user)) => match secret(&self.password, &self.password_file).await? {
                Some(password) => return Ok(Some(Credentials::Password { user, password })),
                None => format!("user {user:?} has no password; set password, password_file or LOCKGATE_PASSWORD_FILE"),
            },
        };
        Err(ClientError::InvalidArgument(problem))
    }
}

async fn secret(text: &Option<String>, file: &Option<PathBuf>) -> Result<Option<String>, ClientError> {
    match (text, file) {
        (None, Some(file)) => read_secret(file).await,
        _ => Ok(text.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn resolve(options: ConnectOptions, variables: &[(&str, &str)]) -> Result<ClientConfig, ClientError> {
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
        options.or_variables(variable).apply(ClientConfig::default()).await
    }

    #[tokio::test]
    async fn variables_mean_what_they_mean_to_the_cli() {
        let variables = [("SERVER", "a:1,b:2"), ("API_KEY", " k\n"), ("USER", " "), ("TLS", "Off"), ("TLS_CA", "")];
        let config = resolve(ConnectOptions::default(), &variables).await.unwrap();
        assert_eq!((config.seeds.len(), config.tls), (2, None));
        assert_eq!(config.credentials, Some(Credentials::ApiKey("k".into())));
        let config = resolve(ConnectOptions::default(), &[("TLS", "0"), ("TLS_CA", "ca.pem")]).await.unwrap();
        assert_eq!(config.tls.unwrap().ca_file, Some("ca.pem".into()));
    }

    #[tokio::test]
    async fn options_override_the_variables_of_another_method() {
        let both = [("API_KEY", "k"), ("USER", "ann")];
        assert_eq!(resolve(ConnectOptions::default(), &both).await.unwrap_err().kind(), "invalid_argument");
        let options = ConnectOptions { password: Some("secret".into()), ..Default::default() };
        let login = Credentials::Password { user: "ann".into(), password: "secret".into() };
        assert_eq!(resolve(options, &both).await.unwrap().credentials, Some(login));
        let options = ConnectOptions { api_key: Some("own".into()), ..Default::default() };
        assert_eq!(resolve(options, &both).await.unwrap().credentials, Some(Credentials::ApiKey("own".into())));
    }
}
