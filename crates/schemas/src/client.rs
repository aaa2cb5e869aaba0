//! Fetches a schema and its references from the registry's REST API.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::text;
use reqwest::{Url, header, redirect};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use tokio::time::timeout;

use crate::config::{Config, ConfigError, CredentialSource, Credentials};
use crate::error::{DecodeError, Result, one_line};
use crate::framing::SchemaId;
use crate::limits::{MAX_REFERENCES, MAX_RESPONSE_BYTES, MAX_SCHEMA_BYTES, RETRY_TIMEOUTS};
use crate::schema::{Format, Reference, Source};

const ACCEPT: &str = "application/vnd.schemaregistry.v1+json, application/json";
const MAX_CA_FILE_BYTES: u64 = 4 << 20;

/// The registry's response for a schema.
#[derive(Deserialize)]
struct Registered {
    schema: String,
    /// Absent for Avro.
    #[serde(rename = "schemaType")]
    schema_type: Option<String>,
    references: Option<Vec<Link>>,
}

#[derive(Deserialize)]
struct Link {
    name: String,
    subject: String,
    version: i32,
}

pub(crate) struct Client {
    http: reqwest::Client,
    base: Url,
    timeout: Duration,
    credentials: Option<Credentials>,
    credentials_file: Option<PathBuf>,
}

impl Client {
    pub(crate) fn new(config: &Config) -> std::result::Result<Self, ConfigError> {
        let (credentials, credentials_file) = match &config.credentials {
            None => (None, None),
            Some(CredentialSource::Given(credentials)) => (Some(credentials.clone()), None),
            // A pipe can be read only once.
            Some(CredentialSource::File(file)) => {
                (Some(Credentials::read(file)?), file.is_file().then(|| file.clone()))
            }
        };
        let http = http_client(&config.url.0, roots(config)?).map_err(|error| ConfigError::Client(causes(&*error)))?;
        Ok(Self { http, base: config.url.0.clone(), timeout: config.timeout, credentials, credentials_file })
    }

    pub(crate) async fn fetch(&mut self, id: SchemaId) -> Result<Source> {
        self.renew_credentials().await;
        let limit = self.timeout * RETRY_TIMEOUTS;
        let too_slow = |_| DecodeError::Unavailable(format!("the schema's references did not arrive within {limit:?}"));
        timeout(limit, self.fetch_all(id)).await.map_err(too_slow)?
    }

    /// The earlier credentials stay in use if the file is unusable, as it may be while it is replaced.
    async fn renew_credentials(&mut self) {
        let Some(file) = self.credentials_file.clone() else { return };
        match timeout(self.timeout, tokio::task::spawn_blocking(move || Credentials::read(&file))).await {
            Ok(Ok(Ok(credentials))) => self.credentials = Some(credentials),
            Ok(Ok(Err(error))) => tracing::warn!("{error}; using the previous credentials"),
            Ok(Err(_)) | Err(_) => {}
        }
    }

    async fn fetch_all(&self, id: SchemaId) -> Result<Source> {
        let collection = if matches!(id, SchemaId::Number(_)) { "ids" } else { "guids" };
        let root = self.get(self.url(&["schemas", collection, &id.to_string()])).await?;
        let root = root.ok_or(DecodeError::UnknownSchema)?;
        let format = match root.schema_type.as_deref().unwrap_or("AVRO") {
            "AVRO" => Format::Avro,
            "PROTOBUF" => Format::Protobuf,
            // JSON is readable without its schema.
            "JSON" => return Ok(Source { format: Format::Json, text: String::new(), references: Vec::new() }),
            other => return Err(DecodeError::invalid_schema(format!("its type {other} is not supported"))),
        };
        let references = self.fetch_references(root.references.unwrap_or_default(), root.schema.len()).await?;
        Ok(Source { format, text: root.schema, references })
    }

    /// A depth-first search that visits each name once, so a cycle ends it too. As in Confluent's deserializers, the
    /// first version of a name stands for all others.
    async fn fetch_references(&self, mut direct: Vec<Link>, mut bytes: usize) -> Result<Vec<Reference>> {
        let mut complete = Vec::new();
        let mut seen = BTreeSet::new();
        // The references that are being visited, each with its own remaining ones.
        let mut path: Vec<(Reference, Vec<Link>)> = Vec::new();
        direct.reverse();
        loop {
            if bytes > MAX_SCHEMA_BYTES {
                return Err(DecodeError::SchemaTooLarge);
            }
            let Some(link) = path.last_mut().map_or(&mut direct, |(_, links)| links).pop() else {
                let Some((reference, _)) = path.pop() else { return Ok(complete) };
                complete.push(reference);
                continue;
            };
            if !seen.insert(link.name.clone()) {
                continue;
            }
            if seen.len() > MAX_REFERENCES {
                return Err(DecodeError::TooManyReferences);
            }
            let mut url = self.url(&["subjects", &link.subject, "versions", &link.version.to_string()]);
            // Old records may use a version that has since been soft-deleted.
            url.set_query(Some("deleted=true"));
            let found = self.get(url).await?.ok_or_else(|| DecodeError::UnknownReference(one_line(&link.name)))?;
            let links: Vec<Link> = found.references.into_iter().flatten().rev().collect();
            bytes += found.schema.len() + links.iter().map(|link| link.name.len() + link.subject.len()).sum::<usize>();
            path.push((Reference { name: link.name, text: found.schema }, links));
        }
    }

    /// Each segment is percent-encoded, so a subject cannot select another route.
    fn url(&self, segments: &[&str]) -> Url {
        let mut url = self.base.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().extend(segments);
        url
    }

    /// `None` if the registry has no such schema.
    async fn get(&self, url: Url) -> Result<Option<Registered>> {
        let silent = |_| DecodeError::Unavailable(format!("no response within {:?}", self.timeout));
        timeout(self.timeout, self.exchange(url)).await.map_err(silent)?
    }

    async fn exchange(&self, url: Url) -> Result<Option<Registered>> {
        let unavailable = |cause: &str| DecodeError::Unavailable(cause.into());
        let failed = |error: reqwest::Error| unavailable(&causes(&error.without_url()));
        let mut request = self.http.get(url).header(header::ACCEPT, ACCEPT);
        if let Some(Credentials(credentials)) = &self.credentials {
            request = request.header(header::AUTHORIZATION, credentials.clone());
        }
        let mut response = request.send().await.map_err(failed)?;
        match response.status().as_u16() {
            200 => {}
            404 => return Ok(None),
            401 if self.credentials.is_none() => return Err(unavailable("it requires credentials (status 401)")),
            401 => return Err(unavailable("it rejects the credentials (status 401)")),
            300..=399 => return Err(unavailable("it redirects, which is not followed; configure its final URL")),
            status @ (407 | 429 | 502..=504) => return Err(unavailable(&format!("status {status}"))),
            // Any other status may concern only this schema, and must not keep others from being fetched.
            status => return Err(DecodeError::Rejected(status)),
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(DecodeError::SchemaTooLarge);
            }
            body.extend_from_slice(&chunk);
        }
        let foreign = |_| DecodeError::invalid_schema("the response is not a schema; check the registry's URL");
        serde_json::from_slice(&body).map(Some).map_err(foreign)
    }
}

fn causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    one_line(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}

fn roots(config: &Config) -> std::result::Result<RootCertStore, ConfigError> {
    if let Some(file) = &config.ca_file {
        return read_roots(file).map_err(|error| ConfigError::CaFile { file: file.clone(), error });
    }
    let mut roots = RootCertStore::empty();
    if config.url.0.scheme() == "https" {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    Ok(roots)
}

fn read_roots(file: &Path) -> io::Result<RootCertStore> {
    let pem = text::read_pem(File::open(file)?, MAX_CA_FILE_BYTES)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
    if roots.is_empty() {
        Err(io::Error::other(lockgate_wire::pem::explain_certificates(&pem, file)))
    } else {
        Ok(roots)
    }
}

fn http_client(url: &Url, roots: RootCertStore) -> std::result::Result<reqwest::Client, Box<dyn Error>> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange; see the server's provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls.with_root_certificates(roots).with_no_client_auth())
        .redirect(redirect::Policy::none())
        .user_agent(concat!("lockgate/", env!("CARGO_PKG_VERSION")));
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    Ok(if is_loopback { client.no_proxy() } else { client }.build()?)
}
