//! A read-only client of RabbitMQ's management API. Errors never quote the URL, which may contain a password.

use std::error::Error;
use std::io::{self, ErrorKind};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use reqwest::header::AUTHORIZATION;
use reqwest::{Client, Url, redirect};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;

use crate::fault::Fault;
use crate::{Endpoint, PASSWORD_VARIABLE};

const MAX_RESPONSE_BYTES: usize = 128 << 20;

pub(super) struct Api {
    client: Client,
    /// Up to `/api`, without credentials.
    base: String,
    pub(super) host: String,
    /// The user and the password.
    pub(super) login: [Vec<u8>; 2],
}

impl Api {
    pub(super) fn new(source: &Endpoint) -> Result<Self, Fault> {
        let invalid = |why: &str| {
            Fault::usage(format!("invalid RabbitMQ URL: {why}; expected http[s]://USER[:PASSWORD]@HOST:PORT[/PREFIX]"))
        };
        let (scheme, rest) = source.url.trim().split_once("://").unwrap_or_default();
        let (login, rest) = rest.rsplit_once('@').ok_or_else(|| invalid("the user is missing"))?;
        let url = Url::parse(&format!("{scheme}://{rest}")).map_err(|error| invalid(&error.to_string()))?;
        let (user, own) = login.split_once(':').unwrap_or((login, ""));
        let [user, own] = [user, own].map(|part| percent_decode_str(part).collect::<Vec<u8>>());
        let secret = Some(own).filter(|own| !own.is_empty()).or_else(|| source.password.clone());
        let secret = secret.ok_or_else(|| invalid(&format!("neither it nor {PASSWORD_VARIABLE} has a password")))?;

        let tls = if scheme == "https" { source.tls.to_rustls()? } else { without_trust()? };
        let builder = Client::builder().tls_backend_preconfigured(tls).no_proxy().redirect(redirect::Policy::none());
        let client = builder.connect_timeout(source.timeout).read_timeout(source.timeout).build();
        let prefix = url.path().trim_end_matches('/').trim_end_matches("/api");
        Ok(Self {
            client: client.map_err(setup_failure)?,
            base: format!("{}{prefix}/api", url.origin().ascii_serialization()),
            host: url.host_str().unwrap_or_default().into(),
            login: [user, secret],
        })
    }

    /// The host, port and path prefix.
    pub(super) fn address(&self) -> &str {
        self.base.split_once("://").map_or(&*self.base, |(_, rest)| rest).strip_suffix("/api").unwrap_or_default()
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.base.starts_with("https:")
    }

    pub(super) async fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T, Fault> {
        self.get(path, |text| serde_json::from_str(text).map_err(|error| error.to_string())).await
    }

    pub(super) async fn get<T>(&self, path: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Fault> {
        let parsed = self.read(path).await.and_then(|body| {
            parse(&String::from_utf8_lossy(&body)).map_err(|problem| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("not a response of RabbitMQ's management API: {problem}"),
                )
            })
        });
        parsed.map_err(Fault::io(format!("cannot read {}/{}", self.base, path.split('?').next().unwrap_or(path))))
    }

    async fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let authorization = format!("Basic {}", STANDARD.encode(self.login.join(&b':')));
        let request = self.client.get(format!("{}/{path}", self.base)).header(AUTHORIZATION, authorization);
        let mut response = request.send().await.map_err(explained)?;
        if !response.status().is_success() {
            let (kind, remedy) = match response.status().as_u16() {
                401 | 403 => (ErrorKind::PermissionDenied, "check the password, and that the user is an administrator"),
                408 | 429 | 500.. => (ErrorKind::Other, "check RabbitMQ's log"),
                _ => (ErrorKind::InvalidData, "check that the URL is that of the management plugin"),
            };
            return Err(io::Error::new(kind, format!("{}; {remedy}", response.status())));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(explained)? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                let remedy = "export each virtual host, and use `lockgate amqp import`";
                let problem = format!("the response exceeds {MAX_RESPONSE_BYTES} bytes; {remedy}");
                return Err(io::Error::new(ErrorKind::InvalidData, problem));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

/// reqwest needs a TLS configuration even for plain HTTP, where the system may have no trust store.
fn without_trust() -> Result<ClientConfig, Fault> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange; see the server's provider")]
    let builder = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().map_err(setup_failure)?;
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

fn setup_failure(error: impl Error) -> Fault {
    Fault::io("cannot create an HTTP client")(io::Error::other(error.to_string()))
}

/// The root cause, with a remedy.
fn explained(error: reqwest::Error) -> io::Error {
    let mut cause: &(dyn Error + 'static) = &error;
    // `source` skips the error that an `io::Error` wraps.
    while let Some(inner) = match cause.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => cause.source(),
    } {
        cause = inner;
    }
    let (kind, remedy) = if error.is_timeout() {
        (ErrorKind::TimedOut, "check that RabbitMQ is running, or raise --timeout")
    } else if cause.is::<rustls::Error>() {
        (ErrorKind::InvalidData, "check the scheme, --from-ca and --from-cert")
    } else {
        (ErrorKind::Other, "check the scheme and the port of the management plugin, which is usually 15672")
    };
    io::Error::new(kind, format!("{cause}; {remedy}"))
}
