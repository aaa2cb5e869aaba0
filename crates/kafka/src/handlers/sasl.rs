//! SaslHandshake and SaslAuthenticate, with the mechanisms PLAIN (RFC 4616), SCRAM and OAUTHBEARER (RFC 7628).
//!
//! The login chooses the namespace: a user name may end in `:NAMESPACE`, and a bearer token may have the extension
//! `namespace`. A login with a token reports its lifetime, and can be renewed on the same connection (KIP-368).

use bytes::Bytes;
use kafka_protocol::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
use lockgate_catalog::access::ScramMechanism;
use lockgate_wire::error::Advice;
use lockgate_wire::name::{DEFAULT_PART, check_tenant_name};
use lockgate_wire::proto::{self, auth::Credential};

use super::scram::Exchange;
use crate::ToEngine;
use crate::context::{Cx, State};
use crate::errors::{Code, Failure, Fatal, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, encode, text};
use crate::topics::{self, Namespace};

/// With this user name, PLAIN's password is an API key or a token. No user can have it.
const KEY_USER: &str = "$key";

const MECHANISMS: [(&str, Step); 4] = [
    ("PLAIN", Step::Plain),
    ("SCRAM-SHA-256", Step::ScramFirst(ScramMechanism::Sha256)),
    ("SCRAM-SHA-512", Step::ScramFirst(ScramMechanism::Sha512)),
    ("OAUTHBEARER", Step::Bearer),
];

/// The message that an exchange expects next.
enum Step {
    Plain,
    Bearer,
    ScramFirst(ScramMechanism),
    ScramFinal(Box<Exchange>),
}

#[derive(Default)]
pub(crate) struct Login {
    step: Option<Step>,
    /// After a handshake of version 0, the exchange's messages have no Kafka headers.
    is_raw: bool,
    /// Set by the first handshake.
    mechanism: Option<String>,
    /// The principal of a login with a token, and its expiry.
    token: Option<(String, i64)>,
    chosen_namespace: Option<String>,
    /// Known once the engine has accepted a request.
    pub(crate) namespace: Option<Namespace>,
    /// Known with the namespace, unless the client is anonymous.
    pub(crate) principal: Option<proto::PrincipalName>,
    failure: Option<String>,
}

impl Login {
    pub(crate) fn expects_raw_token(&self) -> bool {
        self.is_raw && self.step.is_some()
    }

    pub(crate) fn is_established(&self) -> bool {
        self.namespace.is_some()
    }

    pub(crate) fn establish(&mut self, own: &proto::WhoAmIOk) -> Namespace {
        self.principal.clone_from(&own.principal);
        let tenant = if own.tenant.is_empty() { DEFAULT_PART } else { &own.tenant };
        let namespace =
            Namespace(format!("{tenant}/{}/", self.chosen_namespace.as_deref().unwrap_or(DEFAULT_PART)).into());
        self.namespace.insert(namespace).clone()
    }

    /// A connection gets one attempt.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.clone()
    }
}

pub(crate) fn handshake(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let mechanism = request.string()?;
    let error_code = cx.with(|State { login, fetcher, topics, .. }| {
        match MECHANISMS.into_iter().find(|(name, _)| *name == mechanism) {
            Some((_, step))
                if login.token.is_some() && request.version > 0 && login.mechanism.as_ref() == Some(&mechanism) =>
            {
                login.step = Some(step);
                // The old token authorized these reads.
                std::mem::take(fetcher);
                0
            }
            _ if login.mechanism.is_some() => Code::IllegalSaslState.code(),
            None => Code::UnsupportedSaslMechanism.code(),
            Some((_, step)) => {
                *login = Login {
                    step: Some(step),
                    is_raw: request.version == 0,
                    mechanism: Some(mechanism),
                    ..Login::default()
                };
                topics.clear();
                0
            }
        }
    });
    let mechanisms = MECHANISMS.map(|(name, _)| text(name)).into();
    encode(&SaslHandshakeResponse::default().with_error_code(error_code).with_mechanisms(mechanisms), request.version)
}

pub(crate) async fn authenticate(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let outcome = advance(cx, request.bytes()?).await?;
    cx.with(|state| {
        state.login.failure = outcome.as_ref().err().map(|failure| format!("SASL failed: {}", failure.message))
    });
    let response =
        SaslAuthenticateResponse::default().with_error_code(code(&outcome)).with_error_message(message(&outcome));
    let expires_ms = cx.with(|state| state.login.token.as_ref().filter(|_| outcome.is_ok()).map(|(_, at)| *at));
    let lifetime_ms = expires_ms.map_or(0, |at| at.saturating_sub(cx.with(|state| state.wall.0)).max(1));
    encode(
        &response.with_session_lifetime_ms(lifetime_ms).with_auth_bytes(outcome.unwrap_or_default()),
        request.version,
    )
}

pub(crate) async fn raw_token(cx: &Cx, token: Bytes) -> Result<Bytes> {
    advance(cx, token).await?.map_err(|failure| Fatal(format!("SASL failed: {}", failure.message)))
}

pub(super) fn rejected(why: impl Into<String>) -> Failure {
    Failure::new(Code::SaslAuthenticationFailed, why)
}

/// A transient error closes the connection, because clients never retry a failed authentication.
async fn advance(cx: &Cx, message: Bytes) -> Result<Outcome<Bytes>> {
    let Some(step) = cx.with(|state| state.login.step.take()) else {
        return Ok(Err(Failure::new(Code::IllegalSaslState, "SaslAuthenticate needs a preceding SaslHandshake")));
    };
    let Ok(message) = std::str::from_utf8(&message) else { return Ok(Err(rejected("the message is not UTF-8"))) };
    let credential = match step {
        Step::Plain => plain(cx, message),
        Step::Bearer => bearer(cx, message),
        Step::ScramFirst(mechanism) => {
            let started = Exchange::start(cx, mechanism, message, |name| choose_user(cx, name));
            return Ok(started.map(|(exchange, response)| {
                cx.with(|state| state.login.step = Some(Step::ScramFinal(Box::new(exchange))));
                response.into()
            }));
        }
        Step::ScramFinal(exchange) => match exchange.finish(message) {
            Ok((user, response)) => {
                cx.with(|state| state.calls.notify(ToEngine::PasswordProved(user)));
                return Ok(topics::namespace(cx)
                    .await
                    .map(|_| response.into())
                    .map_err(|error| rejected(error.message)));
            }
            // No password is empty. The engine delays, counts and logs this like any failed login.
            Err(user) => Ok(Credential::Login(proto::Login { user, password: String::new() })),
        },
    };
    let credential = match credential {
        Ok(credential) => Some(credential),
        Err(failure) => return Ok(Err(failure)),
    };
    let previous = cx.with(|state| state.login.namespace.take());
    let login = async {
        let proto::AuthOk {} = cx.call(proto::Auth { credential }).await?;
        cx.call::<_, proto::WhoAmIOk>(proto::WhoAmI {}).await
    };
    match login.await {
        Ok(own) => cx.with(|State { login, .. }| {
            let namespace = login.establish(&own);
            if let Some(((principal, _), previous)) = login.token.take().zip(previous)
                && (principal != own.description || previous.0 != namespace.0)
            {
                return Ok(Err(rejected("re-authentication cannot change the principal or the namespace")));
            }
            login.token = own.expires_ms.map(|at| (own.description, at));
            Ok(Ok(Bytes::new()))
        }),
        Err(error) if error.advice() == Advice::Terminal => Ok(Err(rejected(error.message))),
        Err(error) => Err(Fatal(error.message)),
    }
}

fn choose_namespace(cx: &Cx, namespace: Option<&str>) -> Outcome<()> {
    namespace.map(check_tenant_name).transpose().map_err(|error| rejected(error.message))?;
    cx.with(|state| state.login.chosen_namespace = namespace.map(str::to_owned));
    Ok(())
}

/// Returns the user name without its namespace.
fn choose_user(cx: &Cx, name: &str) -> Outcome<String> {
    let (user, namespace) = name.split_once(':').map_or((name, None), |(user, namespace)| (user, Some(namespace)));
    choose_namespace(cx, namespace).map(|()| user.to_owned())
}

fn plain(cx: &Cx, message: &str) -> Outcome<Credential> {
    let [acts_as, name, password] = message.splitn(3, '\0').collect::<Vec<_>>()[..] else {
        return Err(rejected("a PLAIN message needs a user name and a password"));
    };
    if !acts_as.is_empty() && acts_as != name {
        return Err(rejected("a user cannot act as another one"));
    }
    Ok(match choose_user(cx, name)? {
        user if user == KEY_USER => Credential::ApiKey(password.into()),
        user => Credential::Login(proto::Login { user, password: password.into() }),
    })
}

fn bearer(cx: &Cx, message: &str) -> Outcome<Credential> {
    let value = |key: &str| message.split('\x01').skip(1).find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
    let token =
        value("auth").and_then(|auth| auth.split_once(' ')).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, token) = token.ok_or_else(|| rejected("an OAUTHBEARER message needs `auth=Bearer TOKEN`"))?;
    choose_namespace(cx, value("namespace")).map(|()| Credential::ApiKey(token.trim().into()))
}
