//! RabbitMQ's password hashes, tags and permissions as credentials and grants.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lockgate_catalog::access::{self, Grant, IMPERSONATE};
use lockgate_client::core::Resend;
use lockgate_client::{Client, ClientError};
use lockgate_wire::Error;
use lockgate_wire::proto::{self, PrincipalKind};
use ring::digest::{SHA512, digest};
use serde_json::Value;

use super::fields::{invalid, text, unexpected};
use crate::session::TIMEOUT;

pub(super) const GUEST: &str = "guest";
pub(super) const GUEST_REFUSAL: &str =
    "RabbitMQ admits guest only from localhost, which no grant expresses; use another name";
pub(super) const ANONYMOUS_REFUSAL: &str = "the first user ends anonymous access, including this client's; authenticate \
                                            with the API key in the data directory's file admin-key";

const ACTIONS: [&str; 3] = ["configure", "write", "read"];
const TAG_PREFIX: &str = "assume:tag:";
/// Earlier releases stored this tag like any other, without an effect. It has a grant of its own, so those gain no right.
const IMPERSONATOR: &str = "impersonator";
const SALT_BYTES: usize = 4;
const SHA_256: &str = "RABBITMQ-SHA-256";
const SHA_512: &str = "RABBITMQ-SHA-512";

pub(super) struct PasswordHash {
    mechanism: &'static str,
    /// The salt, and then the digest.
    bytes: Bytes,
}

impl PasswordHash {
    /// `None` if the entry has no hash. Errors do not quote it.
    pub(super) fn parse(entry: &Value) -> Result<Option<Self>, Error> {
        let bytes = STANDARD
            .decode(text(entry, "password_hash", Some(""))?)
            .map_err(|_| invalid("`password_hash` is not base64"))?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let algorithm = text(entry, "hashing_algorithm", Some(""))?.to_ascii_lowercase();
        let mechanism =
            match (algorithm.trim_start_matches("rabbit_password_hashing_"), bytes.len().saturating_sub(SALT_BYTES)) {
                ("sha256" | "", 32) => SHA_256,
                ("sha512" | "", 64) => SHA_512,
                ("md5", _) | ("", 16) => {
                    return Err(invalid("MD5 password hashes are not supported; set a new password"));
                }
                ("sha256" | "sha512" | "", _) => {
                    return Err(invalid(format!(
                        "`password_hash` has {} bytes; SHA-256 needs 36, and SHA-512 68",
                        bytes.len()
                    )));
                }
                _ => {
                    let expected = "rabbit_password_hashing_sha256 or rabbit_password_hashing_sha512";
                    return Err(unexpected("hashing_algorithm", &entry["hashing_algorithm"], expected));
                }
            };
        Ok(Some(Self { mechanism, bytes: bytes.into() }))
    }

    /// For a plaintext password in definitions. With a random salt, every import would end the user's sessions.
    pub(super) fn derive(user: &str, password: &str) -> Self {
        let seed = digest(&SHA512, user.as_bytes());
        let salt = &seed.as_ref()[..SALT_BYTES];
        let hash = digest(&SHA512, &[salt, password.as_bytes()].concat());
        Self { mechanism: SHA_512, bytes: [salt, hash.as_ref()].concat().into() }
    }

    pub(super) fn fingerprint(&self) -> u32 {
        access::PasswordHash::fingerprint(&self.bytes)
    }

    /// Matches no password. A user without any credential would disappear with its last grant.
    pub(super) fn locked() -> Self {
        Self { mechanism: SHA_256, bytes: Bytes::from_static(&[0; SALT_BYTES + 32]) }
    }
}

/// A user's full name. The tenant is empty for the cluster's users.
pub(super) fn full_name(tenant: &str, name: &str) -> String {
    if tenant.is_empty() || name.contains('/') { name.to_owned() } else { format!("{tenant}/{name}") }
}

pub(super) fn tag_of(grant: &str) -> Option<&str> {
    if grant == IMPERSONATE { Some(IMPERSONATOR) } else { grant.strip_prefix(TAG_PREFIX) }
}

/// The action, the namespace and the pattern.
pub(super) fn permission_of(grant: &str) -> Option<(&str, &str, &str)> {
    let (action, rest) = grant.split_once(':')?;
    let resource = rest.strip_prefix("amqp:")?;
    let (end, _) = resource.match_indices('/').nth(1)?;
    Some((action, &resource[..end], &resource[end + 1..]))
}

pub(super) fn held_tags(grants: &[String]) -> Vec<String> {
    grants.iter().filter(|grant| tag_of(grant).is_some()).cloned().collect()
}

pub(super) fn held_permissions(grants: &[String], namespace: &str) -> Vec<String> {
    grants.iter().filter(|grant| permission_of(grant).is_some_and(|(_, own, _)| own == namespace)).cloned().collect()
}

/// The configure, write and read patterns by namespace. Several grants of one action are alternatives.
pub(super) fn patterns(grants: &[String]) -> BTreeMap<&str, [String; 3]> {
    let mut all: BTreeMap<&str, [String; 3]> = BTreeMap::new();
    for (action, namespace, pattern) in grants.iter().filter_map(|grant| permission_of(grant)) {
        let Some(at) = ACTIONS.iter().position(|known| *known == action) else { continue };
        let joined = &mut all.entry(namespace).or_default()[at];
        if !joined.is_empty() && !pattern.is_empty() {
            joined.push('|');
        }
        joined.push_str(pattern);
    }
    all
}

pub(super) fn tag_grants(entry: &Value) -> Result<Vec<String>, Error> {
    let tags: Option<Vec<&str>> = match &entry["tags"] {
        Value::Null => Some(Vec::new()),
        Value::String(list) => Some(list.split(',').collect()),
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        _ => None,
    };
    let tags = tags.ok_or_else(|| unexpected("tags", &entry["tags"], "a list of strings"))?;
    tags.into_iter()
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
        .map(|tag| if tag == IMPERSONATOR { Ok(IMPERSONATE.into()) } else { checked(&format!("{TAG_PREFIX}{tag}")) })
        .collect()
}

pub(super) fn permission_grants(entry: &Value, namespace: &str) -> Result<Vec<String>, Error> {
    ACTIONS
        .into_iter()
        .map(|action| checked(&format!("{action}:amqp:{namespace}/{}", text(entry, action, None)?)))
        .collect()
}

fn checked(grant: &str) -> Result<String, Error> {
    Grant::parse(grant).map(|grant| grant.to_string())
}

/// Atomically replaces the grants `revoke` with `grant`, and sets the password. A missing user is created.
pub(super) async fn provision(
    client: &Client,
    name: &str,
    mut revoke: Vec<String>,
    grant: Vec<String>,
    hash: Option<PasswordHash>,
) -> Result<(), ClientError> {
    revoke.retain(|held| !grant.contains(held));
    let mut request = proto::ProvisionPrincipal {
        kind: PrincipalKind::User as i32,
        name: name.into(),
        grant,
        revoke,
        ..Default::default()
    };
    if let Some(PasswordHash { mechanism, bytes }) = hash {
        request.scram_mechanism = mechanism.into();
        (request.salt, request.stored_key) = (bytes.slice(..SALT_BYTES), bytes.slice(SALT_BYTES..));
    }
    client.request::<_, proto::ProvisionPrincipalOk>(&request, TIMEOUT, Resend::Repeatable).await.map(drop)
}
