//! Imports users and permissions, without giving anybody access that RabbitMQ would refuse.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_client::ClientError::{self, Refused};
use lockgate_wire::Error;
use lockgate_wire::name::{DEFAULT_PART, shown};
use lockgate_wire::proto::PrincipalKind;
use serde_json::Value;

use super::report::{Report, label};
use super::{Import, LIMITS_REFUSAL};
use crate::management::accounts::{self, ANONYMOUS_REFUSAL, GUEST, GUEST_REFUSAL, PasswordHash, provision};
use crate::management::fields::{self, invalid, text};

pub(super) const TOPIC_PERMISSIONS_REFUSAL: &str = "grants cannot restrict routing keys; use separate exchanges";

struct Users<'a> {
    import: &'a Import<'a>,
    /// The grants of the existing users by full name, or why no user can be imported.
    existing: Result<BTreeMap<String, Vec<String>>, Error>,
    /// The users of the file that were refused. An existing user of the same name may be somebody else.
    refused: BTreeSet<String>,
    /// The users and namespaces that topic permissions restrict.
    restricted: BTreeSet<(String, String)>,
}

pub(super) async fn import_all(import: &Import<'_>, report: &mut Report) -> Result<(), ClientError> {
    let existing = match import.client.access().list(PrincipalKind::User).await {
        _ if import.identity.is_anonymous => Err(invalid(ANONYMOUS_REFUSAL)),
        Ok(all) => Ok(all.into_iter().map(|user| (user.name, user.grants)).collect()),
        Err(Refused(error)) => Err(error),
        Err(error) => return Err(error),
    };
    let mut users = Users { import, existing, refused: BTreeSet::new(), restricted: BTreeSet::new() };
    for (at, entry) in import.export.section("users").iter().enumerate() {
        let what = label("user", entry, at);
        if entry["name"] == GUEST {
            report.note(what, GUEST_REFUSAL);
            continue;
        }
        let outcome = users.put(entry, &what, report).await;
        if report.record(what, outcome)? {
            report.users += 1;
        } else {
            let name = users.name(entry, "name");
            users.refused.extend(name);
        }
    }
    for (at, entry) in import.export.section("topic_permissions").iter().enumerate() {
        if restricts_topics(entry) {
            let scope = users.name(entry, "user").ok().zip(import.parser.namespace(entry).ok());
            users.restricted.extend(scope);
            report.fail(label("topic permissions", entry, at), TOPIC_PERMISSIONS_REFUSAL);
        }
    }
    for (at, entry) in import.export.section("permissions").iter().enumerate() {
        let what = label("permissions", entry, at);
        if entry["user"] == GUEST {
            report.note(what, "guest is not imported");
        } else if report.record(what, users.permit(entry).await)? {
            report.permissions += 1;
        }
    }
    Ok(())
}

impl Users<'_> {
    /// A login's tenant decides which namespace a virtual host is, so users belong to the target's.
    fn name(&self, entry: &Value, field: &str) -> Result<String, Error> {
        let Import { target, identity, .. } = self.import;
        let tenant = if target.tenant == DEFAULT_PART { identity.tenant.as_str() } else { target.tenant };
        text(entry, field, None).map(|name| accounts::full_name(tenant, name))
    }

    async fn put(&mut self, entry: &Value, what: &str, report: &mut Report) -> Result<(), ClientError> {
        let name = self.name(entry, "name").map_err(Refused)?;
        let existing = self.existing.as_mut().map_err(|error| Refused(error.clone()))?;
        let (tags, mut hash) =
            (accounts::tag_grants(entry).map_err(Refused)?, password(entry, &name).map_err(Refused)?);
        let held = existing.get(&name).cloned().unwrap_or_default();
        let mut notes = Vec::new();
        // The file's password must not unlock grants that the file does not give.
        let native = held.iter().find(|grant| !is_imported(grant));
        match native {
            _ if hash.is_none() && existing.contains_key(&name) => {
                notes.push(("password", "the file has none, so it is unchanged".to_owned()))
            }
            _ if hash.is_none() => {
                hash = Some(PasswordHash::locked());
                notes.push(("password", "the file has none; set one, or map a client certificate".to_owned()));
            }
            Some(grant) if held.iter().any(|grant| is_imported(grant)) => {
                hash = None;
                notes.push(("password", format!("it is unchanged, because the user also has {grant}")));
            }
            Some(grant) => {
                return Err(Refused(invalid(format!(
                    "a user of this name exists, with {grant}; delete it, or rename the one in the file"
                ))));
            }
            None => {}
        }
        for (tag, purpose, grant) in [
            ("administrator", "managing users and virtual hosts", "manage:cluster:*"),
            ("monitoring", "reading nodes and alarms", "view:cluster:*"),
        ] {
            if tags.iter().any(|own| accounts::tag_of(own) == Some(tag)) && !held.iter().any(|own| own == grant) {
                notes.push((
                    "cluster-wide rights",
                    format!("the tag {tag} applies only in the user's virtual hosts; {purpose} needs {grant}"),
                ));
            }
        }
        if entry["name"] != name {
            notes.push(("name", format!("it logs in as {}", shown(&name))));
        }
        let revoked = accounts::held_tags(&held);
        provision(self.import.client, &name, revoked, tags.clone(), hash).await?;
        // A later entry for the same user replaces these.
        existing.entry(name).or_default().extend(tags.into_iter().filter(|tag| !held.contains(tag)));
        for (part, reason) in notes {
            report.note(format!("{part} of {what}"), reason);
        }
        if !fields::is_empty(&entry["limits"]) {
            report.fail(format!("limits of {what}"), LIMITS_REFUSAL);
        }
        Ok(())
    }

    async fn permit(&mut self, entry: &Value) -> Result<(), ClientError> {
        let scope = (self.name(entry, "user").map_err(Refused)?, self.import.parser.namespace(entry).map_err(Refused)?);
        let (name, namespace) = &scope;
        if self.refused.contains(name) {
            return Err(Refused(invalid("the user was not imported")));
        }
        if self.restricted.contains(&scope) {
            return Err(Refused(invalid(
                "they would allow more without the user's topic permissions; to accept that, remove those from the file",
            )));
        }
        let existing = self.existing.as_mut().map_err(|error| Refused(error.clone()))?;
        let held =
            existing.get_mut(name).ok_or_else(|| Refused(invalid("the user does not exist; add it to the file")))?;
        let grants = accounts::permission_grants(entry, namespace).map_err(Refused)?;
        let revoked = accounts::held_permissions(held, namespace);
        provision(self.import.client, name, revoked.clone(), grants.clone(), None).await?;
        held.retain(|grant| !revoked.contains(grant));
        held.extend(grants);
        Ok(())
    }
}

pub(super) fn is_imported(grant: &str) -> bool {
    accounts::tag_of(grant).is_some() || accounts::permission_of(grant).is_some()
}

pub(super) fn restricts_topics(entry: &Value) -> bool {
    entry["user"] != GUEST && (entry["write"] != ".*" || entry["read"] != ".*")
}

pub(super) fn password(entry: &Value, user: &str) -> Result<Option<PasswordHash>, Error> {
    let plain = text(entry, "password", Some(""))?;
    Ok(PasswordHash::parse(entry)?.or_else(|| (!plain.is_empty()).then(|| PasswordHash::derive(user, plain))))
}
