//! Exchanges an identity provider's token for one of a tenant.

use std::net::SocketAddr;

use jsonwebtoken::dangerous::insecure_decode;
use jsonwebtoken::errors::ErrorKind as Invalid;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{DecodingKey, Header, Validation};
use lockgate_catalog::access::token::{lifetime_ms, mapped_roles};
use lockgate_wire::ErrorKind;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{IdentityProvider, TokenClaims};
use serde_json::Value;

use super::{crypto, sign};
use crate::error::{ApiError, Result};
use crate::{Api, now_ms};

/// The clock skew that is tolerated between a provider and this node.
const LEEWAY_SECONDS: u64 = 30;
/// The limit of OpenID Connect.
const MAX_SUBJECT_BYTES: usize = 255;
/// Keys that are tried for one token.
const MAX_CANDIDATES: usize = 4;

/// Returns the tenant's token and its claims.
pub(crate) async fn exchange(
    api: &Api,
    tenant_name: &str,
    token: &str,
    client: SocketAddr,
) -> Result<(String, TokenClaims)> {
    let unverified = insecure_decode::<Value>(token).map_err(|_| rejected("it is not a signed JSON Web Token"))?;
    let view = api.view()?;
    let is_issuer = |(_, provider): &(&String, &IdentityProvider)| {
        unverified.claims["iss"] == provider.issuer && has(&unverified.claims, "aud", &provider.audience)
    };
    // An unknown tenant is not told apart from a wrong token.
    let found = view
        .access
        .tenants
        .get(tenant_name)
        .and_then(|tenant| tenant.providers.iter().find(is_issuer).zip(tenant.keys.last()));
    let ((name, provider), key) =
        found.ok_or_else(|| rejected("the tenant has no provider with its issuer and audience"))?;
    let keys = api.0.provider_keys.get(provider, unverified.header.kid.as_deref()).await;
    let keys = keys
        .ok_or_else(|| ApiError::http(503, "the identity provider's keys are unavailable; the node's log says why"))?;
    let mut claims = verify(token, &unverified.header, provider, &keys)?;
    let ignored = remove_unverified(&mut claims);
    let subject = claims["sub"].as_str().filter(|subject| (1..=MAX_SUBJECT_BYTES).contains(&subject.len()));
    let subject = subject.ok_or_else(|| rejected(&format!("its subject must have 1 to {MAX_SUBJECT_BYTES} bytes")))?;
    let roles = mapped_roles(provider, |claim, value| has(&claims, claim, value));
    if roles.is_empty() {
        let mut message = format!("identity provider {name} maps no claim of {} to a role", shown(subject));
        message.extend(ignored.iter().map(|claim| format!("; its {claim} counts once the provider has verified it")));
        return Err(ApiError::new(ErrorKind::Forbidden, message));
    }
    let now_ms = now_ms();
    let expires_ms = now_ms.saturating_add_unsigned(lifetime_ms(provider) + 999) / 1_000 * 1_000;
    let provider_id = view.access.tenants[tenant_name].provider_ids.get(name).copied().unwrap_or_default();
    let (tenant, provider, subject) = (tenant_name.to_owned(), name.clone(), subject.to_owned());
    let claims = TokenClaims { tenant, provider, provider_id, subject, roles, key_id: key.id, expires_ms };
    let token = sign(&claims, key, view.cluster_id, now_ms);
    let token = token.map_err(|error| ApiError::new(ErrorKind::Internal, format!("cannot sign the token: {error}")))?;
    let (subject, roles) = (shown(&claims.subject), claims.roles.join(", "));
    tracing::info!("audit: issue a token to {subject} from {tenant_name}/{name} with roles [{roles}], from {client}");
    Ok((token, claims))
}

fn verify(token: &str, header: &Header, provider: &IdentityProvider, keys: &[Jwk]) -> Result<Value> {
    crypto::install();
    let mut validation = Validation::new(header.alg);
    (validation.leeway, validation.validate_nbf) = (LEEWAY_SECONDS, true);
    validation.set_issuer(&[&provider.issuer]);
    validation.set_audience(&[&provider.audience]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    let candidates = keys.iter().filter(|key| header.kid.is_none() || key.common.key_id == header.kid);
    let candidates = candidates.filter(|key| key.common.key_algorithm.is_none_or(|own| own == header.alg.into()));
    for key in candidates.filter_map(|key| DecodingKey::from_jwk(key).ok()).take(MAX_CANDIDATES) {
        match jsonwebtoken::decode(token, &key, &validation).map_err(jsonwebtoken::errors::Error::into_kind) {
            Ok(verified) => return Ok(verified.claims),
            Err(Invalid::ExpiredSignature) => return Err(rejected("it has expired")),
            Err(Invalid::ImmatureSignature) => return Err(rejected("it is not valid yet")),
            Err(Invalid::MissingRequiredClaim(claim)) => return Err(rejected(&format!("it lacks the claim {claim}"))),
            Err(_) => {}
        }
    }
    Err(rejected("no key of the provider verifies it"))
}

/// Removes the contact claims that the provider marks as unverified, which anyone can enter. Returns their names.
fn remove_unverified(claims: &mut Value) -> Vec<&'static str> {
    let remove = |claim: &&str| {
        let flag = format!("{claim}_verified");
        // Some providers send the flag as a string, and some that manage the addresses themselves send none.
        let is_unverified = !claims[&flag].is_null() && !has(claims, &flag, "true");
        is_unverified && claims.as_object_mut().and_then(|claims| claims.remove(*claim)).is_some()
    };
    ["email", "phone_number"].into_iter().filter(remove).collect()
}

/// Whether a claim is or contains a value. A name that starts with a slash may be a JSON Pointer.
fn has(claims: &Value, claim: &str, value: &str) -> bool {
    let is = |found: &Value| match found {
        Value::String(text) if claim == "scope" || claim == "scp" => text.split(' ').any(|scope| scope == value),
        Value::String(text) => text == value,
        Value::Bool(flag) => value.parse() == Ok(*flag),
        Value::Number(number) => value.parse().is_ok_and(|parsed: serde_json::Number| parsed == *number),
        _ => false,
    };
    match find(claims, claim).or_else(|| claims.pointer(claim)) {
        Some(Value::Array(items)) => items.iter().any(is),
        found => found.is_some_and(is),
    }
}

/// Dots lead into nested objects, and can also be part of a name, as in `kubernetes.io.namespace`.
fn find<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    let nested = |(dot, _)| find(object.get(&path[..dot])?, &path[dot + 1..]);
    object.get(path).or_else(|| path.match_indices('.').find_map(nested))
}

fn rejected(why: &str) -> ApiError {
    ApiError::new(ErrorKind::Unauthenticated, format!("the token is rejected: {why}"))
}
