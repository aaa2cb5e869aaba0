//! DescribeClientQuotas and AlterClientQuotas, for the byte rates of users.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    AlterClientQuotasResponse, DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};
use lockgate_catalog::access::principal_quotas::DEFAULT_NAME;
use lockgate_catalog::access::quota::{Quota, QuotaChange, Quotas};
use lockgate_catalog::access::{Action, check_user_name};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, PrincipalKind};
use lockgate_wire::{Error, ErrorKind};

use super::operations::{Authorized, check_not_denied};
use super::principals;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result, code, confirmed, message};
use crate::reader::Reader;
use crate::response::{Body, encode, text};

/// Kafka's entity types.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
/// Kafka's ways to match an entity's name.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;
const KEYS: [(&str, Quota); 2] = [("producer_byte_rate", Quota::PublishRate), ("consumer_byte_rate", Quota::ReadRate)];
/// Entities that one request changes. Each takes a log entry.
const MAX_ALTERED: usize = 10_000;

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(Code::InvalidRequest, message)
}

/// One condition of a filter.
struct Component {
    entity_type: String,
    match_type: i8,
    name: Option<String>,
}

impl Component {
    fn check(&self) -> Outcome<()> {
        if self.entity_type.is_empty() {
            return Err(invalid("the entity type is empty"));
        }
        if ![USER, CLIENT_ID, IP].contains(&self.entity_type.as_str()) {
            let message = format!("unknown entity type {}; use {USER}", shown(&self.entity_type));
            return Err(Failure::new(Code::UnsupportedVersion, message));
        }
        match (self.match_type, &self.name) {
            (EXACT, Some(_)) | (DEFAULT | ANY, None) => Ok(()),
            _ => Err(invalid("a filter needs a name for an exact match, and none for the other match types")),
        }
    }

    fn matches(&self, user: &str) -> bool {
        self.entity_type == USER
            && match self.match_type {
                EXACT => user != DEFAULT_NAME && self.name.as_deref() == Some(user),
                DEFAULT => user == DEFAULT_NAME,
                _ => true,
            }
    }
}

fn entry(user: &str, limits: &Quotas) -> described::EntryData {
    let name = Some(user).filter(|user| *user != DEFAULT_NAME).map(text);
    let entity = described::EntityData::default().with_entity_type(USER.into()).with_entity_name(name);
    let values = KEYS.into_iter().filter_map(|(key, quota)| {
        Some(described::ValueData::default().with_key(key.into()).with_value(*limits.get(quota.name())? as f64))
    });
    described::EntryData::default().with_entity(vec![entity]).with_values(values.collect())
}

/// Any login may send this, and gets the entries of the users that it may see.
async fn find(cx: &Cx, filter: &[Component], is_strict: bool) -> Outcome<Vec<described::EntryData>> {
    let own: proto::WhoAmIOk = cx.call(proto::WhoAmI {}).await.and_then(confirmed).map_err(Failure::of_cluster)?;
    check_not_denied(cx, Action::Inspect).await?;
    filter.iter().try_for_each(Component::check)?;
    let types = BTreeSet::from_iter(filter.iter().map(|one| one.entity_type.as_str()));
    if types.len() < filter.len() || (types.contains(IP) && types.len() > 1) {
        return Err(invalid("a filter may name each entity type once, and ip only by itself"));
    }
    let (view, authorized) = (cx.view(), Authorized::load(cx).await?);
    let is_own =
        |user: &str| own.principal.as_ref().is_some_and(|own| own.kind() == PrincipalKind::User && own.name == user);
    let matching = view.access.quotas.all(PrincipalKind::User).filter(|(user, _)| {
        !(is_strict && filter.is_empty())
            && filter.iter().all(|one| one.matches(user))
            && (is_own(user) || authorized.oversees_user(user))
    });
    Ok(matching.map(|(user, limits)| entry(user, limits)).filter(|entry| !entry.values.is_empty()).collect())
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let filter = request.structs(|one| {
        Ok(Component { entity_type: one.string()?, match_type: one.i8()?, name: one.nullable_string()? })
    })?;
    let outcome = find(cx, &filter, request.bool()?).await;
    let response = DescribeClientQuotasResponse::default().with_error_code(code(&outcome));
    encode(&response.with_error_message(message(&outcome)).with_entries(outcome.ok()), request.version)
}

/// The changes for one entity.
struct Alteration {
    /// The types with their names; no name is the type's default.
    entity: Vec<(String, Option<String>)>,
    /// The keys with their values; no value removes the quota.
    values: Vec<(String, Option<f64>)>,
}

impl Alteration {
    fn read(entry: &mut Reader) -> Result<Self> {
        let entity = entry.structs(|one| Ok((one.string()?, one.nullable_string()?)))?;
        let values = entry.structs(|one| {
            let (key, value) = (one.string()?, one.f64()?);
            Ok((key, (!one.bool()?).then_some(value)))
        })?;
        Ok(Self { entity, values })
    }

    fn user(&self) -> Outcome<&str> {
        match &self.entity[..] {
            [(kind, None)] if kind == USER => Ok(DEFAULT_NAME),
            [(kind, Some(name))] if kind == USER => check_user_name(name).map(|()| name.as_str()).map_err(failure),
            _ => Err(invalid(
                "quotas belong to users, not to client ids or addresses; give the application its own user, and name \
                 only that",
            )),
        }
    }

    fn change(&self) -> Outcome<proto::ChangeQuota> {
        let principal = proto::PrincipalName { kind: PrincipalKind::User.into(), name: self.user()?.to_owned() };
        let mut request = proto::ChangeQuota { principal: Some(principal), may_be_absent: true, ..Default::default() };
        let mut seen = BTreeSet::new();
        for (key, value) in &self.values {
            if !seen.insert(key) {
                return Err(invalid(format!("the request names the quota {} twice", shown(key))));
            }
            let quota = KEYS.into_iter().find(|(name, _)| name == key).map(|(_, quota)| quota.name().to_owned());
            match (quota, *value) {
                (quota, None) => request.remove.extend(quota),
                (Some(quota), Some(rate)) if rate.fract() == 0.0 && (1.0..=i64::MAX as f64).contains(&rate) => {
                    request.set.insert(quota, rate as u64);
                }
                (Some(_), Some(rate)) => return Err(invalid(format!("{key} is {rate}; use a positive whole number"))),
                (None, Some(_)) => {
                    let allowed = KEYS.map(|(name, _)| name).join(" and ");
                    return Err(invalid(format!("there is no quota {}; Lockgate has {allowed}", shown(key))));
                }
            }
        }
        let change = QuotaChange::from(request);
        change.apply(&mut Quotas::new()).map_err(failure)?;
        Ok(change.request)
    }
}

fn failure(error: Error) -> Failure {
    match error.kind {
        ErrorKind::InvalidName | ErrorKind::InvalidSetting => invalid(error.message),
        ErrorKind::NotSupported => Failure::new(Code::UnsupportedVersion, error.message),
        _ => Failure::of_cluster(error),
    }
}

pub(crate) async fn alter(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (alterations, validate_only) = (request.structs(Alteration::read)?, request.bool()?);
    let admitted = Authorized::load(cx).await.and_then(|own| own.check_manages_cluster());
    let admitted = admitted.and(principals::check_count("entities", alterations.len(), MAX_ALTERED));
    let (deadline, mut response) = (principals::retry_deadline(cx), AlterClientQuotasResponse::default());
    for alteration in alterations {
        let outcome = match admitted.clone().and_then(|()| alteration.change()) {
            Ok(change) if !validate_only => {
                principals::submit(cx, &change, deadline).await.map(|proto::ChangeQuotaOk {}| ()).map_err(failure)
            }
            checked => checked.map(drop),
        };
        let entity = alteration.entity.into_iter().map(|(kind, name)| {
            altered::EntityData::default().with_entity_type(text(kind)).with_entity_name(name.map(text))
        });
        let entry = altered::EntryData::default().with_entity(entity.collect());
        response.entries.push(entry.with_error_code(code(&outcome)).with_error_message(message(&outcome)));
    }
    encode(&response, request.version)
}
