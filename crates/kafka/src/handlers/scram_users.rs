//! DescribeUserScramCredentials and AlterUserScramCredentials.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{AlterUserScramCredentialsResponse, DescribeUserScramCredentialsResponse};
use lockgate_catalog::access::{Credential, ScramMechanism};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, PrincipalKind};

use super::principals;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, encode, text};
use crate::scram::Keys;

/// Each mechanism with its number in Kafka's protocol.
const MECHANISMS: [(i8, ScramMechanism); 2] = [(1, ScramMechanism::Sha256), (2, ScramMechanism::Sha512)];
/// Users that one request changes. Each takes a log entry.
const MAX_ALTERED: usize = 10_000;

struct Alteration {
    user: String,
    mechanism: i8,
    /// `None` deletes the credential.
    secret: Option<Secret>,
}

struct Secret {
    iterations: i32,
    salt: Bytes,
    salted_password: Bytes,
}

impl Alteration {
    /// The salted password is enough to log in, so only the keys derived from it reach the engine.
    fn change(&self) -> Outcome<proto::ProvisionPrincipal> {
        let Some((_, mechanism)) = MECHANISMS.into_iter().find(|row| row.0 == self.mechanism) else {
            let message = format!("unknown SCRAM mechanism {}; use SCRAM-SHA-256 or SCRAM-SHA-512", self.mechanism);
            return Err(Failure::new(Code::UnsupportedSaslMechanism, message));
        };
        let (name, scram_mechanism) = (self.user.clone(), mechanism.name().to_owned());
        let change = proto::ProvisionPrincipal { name, scram_mechanism, ..Default::default() };
        let Some(secret) = &self.secret else { return Ok(proto::ProvisionPrincipal { delete_scram: true, ..change }) };
        let (length, expected) = (secret.salted_password.len(), mechanism.key_bytes());
        if length != expected {
            let message = format!("a salted password of {length} bytes; {} needs {expected}", mechanism.name());
            return Err(Failure::new(Code::UnacceptableCredential, message));
        }
        let keys = Keys::from_salted_password(mechanism, &secret.salted_password);
        let (iterations, salt) = (u32::try_from(secret.iterations).unwrap_or(0), secret.salt.clone());
        Ok(proto::ProvisionPrincipal {
            iterations,
            salt,
            stored_key: keys.stored.into(),
            server_key: keys.server.into(),
            ..change
        })
    }
}

fn duplicate(user: &str) -> Failure {
    Failure::new(
        Code::DuplicateResource,
        format!("the request names user {} twice; send one request each", shown(user)),
    )
}

pub(crate) async fn alter(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let deletions =
        request.structs(|one| Ok(Alteration { user: one.string()?, mechanism: one.i8()?, secret: None }))?;
    let upsertions = request.structs(|one| {
        let (user, mechanism) = (one.string()?, one.i8()?);
        let secret = Secret { iterations: one.i32()?, salt: one.bytes()?, salted_password: one.bytes()? };
        Ok(Alteration { user, mechanism, secret: Some(secret) })
    })?;
    // `None`: the user is named more than once.
    let mut by_user = BTreeMap::<&str, Option<&Alteration>>::new();
    for one in deletions.iter().chain(&upsertions) {
        by_user.entry(&one.user).and_modify(|known| *known = None).or_insert(Some(one));
    }
    let admitted =
        principals::require_login(cx).await.and(principals::check_count("users", by_user.len(), MAX_ALTERED));
    let (deadline, mut response) = (principals::retry_deadline(cx), AlterUserScramCredentialsResponse::default());
    for (user, alteration) in by_user {
        let change = admitted.clone().and_then(|()| alteration.ok_or_else(|| duplicate(user))?.change());
        let outcome = match change {
            Ok(change) => principals::provision(cx, &change, deadline).await.map_err(|failure| match failure.code {
                Code::InvalidRequest => Failure::new(Code::UnacceptableCredential, failure.message),
                _ => failure,
            }),
            Err(failure) => Err(failure),
        };
        let result = AlterUserScramCredentialsResult::default().with_user(text(user));
        response.results.push(result.with_error_code(code(&outcome)).with_error_message(message(&outcome)));
    }
    encode(&response, request.version)
}

fn credentials(credential: &Credential) -> Vec<CredentialInfo> {
    let Credential::Password(verifiers) = credential else { return Vec::new() };
    let described = MECHANISMS.into_iter().filter_map(|(number, mechanism)| {
        let iterations = verifiers.verifier(mechanism)?.iterations.cast_signed();
        Some(CredentialInfo::default().with_mechanism(number).with_iterations(iterations))
    });
    described.collect()
}

/// Without names, it describes every visible user that has a SCRAM credential.
async fn find(cx: &Cx, names: Vec<String>) -> Outcome<BTreeMap<String, Outcome<Vec<CredentialInfo>>>> {
    let (is_all, mut users) = (names.is_empty(), BTreeMap::<String, Outcome<Vec<CredentialInfo>>>::new());
    for name in names {
        let missing = Failure::new(Code::ResourceNotFound, format!("user {} has no SCRAM credential", shown(&name)));
        let failure = if users.contains_key(&name) { duplicate(&name) } else { missing };
        users.insert(name, Err(failure));
    }
    principals::each(cx, PrincipalKind::User, |user| {
        let is_named = matches!(users.get(&user.name), Some(Err(Failure { code: Code::ResourceNotFound, .. })));
        let found = credentials(&user.credential);
        if (is_all || is_named) && !found.is_empty() {
            users.insert(user.name.clone(), Ok(found));
        }
        Ok(())
    })
    .await?;
    Ok(users)
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let outcome = find(cx, request.structs(Reader::string)?).await;
    let response = DescribeUserScramCredentialsResponse::default()
        .with_error_code(code(&outcome))
        .with_error_message(message(&outcome));
    let results = outcome.unwrap_or_default().into_iter().map(|(user, found)| {
        DescribeUserScramCredentialsResult::default()
            .with_user(text(user))
            .with_error_code(code(&found))
            .with_error_message(message(&found))
            .with_credential_infos(found.unwrap_or_default())
    });
    encode(&response.with_results(results.collect()), request.version)
}
