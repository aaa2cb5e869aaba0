//! Random changes of users, keys and grants against a list that is searched as plainly as can be.

#![allow(clippy::unwrap_used, reason = "a test ends at the first thing that is not as it must be")]

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::access::{
    Action, ApiKey, Credential, Grant, PasswordHash, PrincipalKind, ScramVerifier, Verifiers,
};
use lockgate_catalog::limits::{MAX_GRANTS, MAX_PRINCIPAL_GRANTS};
use lockgate_catalog::{Catalog, Command, Outcome};
use lockgate_wire::{ErrorKind, LogIndex, NodeId, Uid, WallMs};
use proptest::prelude::*;

const NAMES: &[&str] = &["ann", "bob", "not a name"];
const TOPICS: &[&str] = &["default/default/orders", "default/default/orders-eu", "default/shop/orders", "t/n/a"];
/// Grants in full, with the action and the start and end of the names that they allow. All have one star or none.
const GRANTS: &[(&str, Action, &str, &str)] = &[
    ("publish:topic:default/default/orders*", Action::Publish, "default/default/orders", ""),
    ("publish:topic:default/default/orders", Action::Publish, "=", "default/default/orders"),
    ("subscribe:topic:default/shop/*", Action::Subscribe, "default/shop/", ""),
    ("subscribe:topic:default/default/*-eu", Action::Subscribe, "default/default/", "-eu"),
    ("manage:topic:t/n/*", Action::Manage, "t/n/", ""),
    ("manage:cluster:*", Action::Manage, "!", ""),
];
const KINDS: [PrincipalKind; 2] = [PrincipalKind::User, PrincipalKind::ApiKey];

type Held = BTreeSet<usize>;

#[derive(Default)]
struct Model {
    principals: BTreeMap<(PrincipalKind, String), Held>,
    is_required: bool,
}

impl Model {
    fn apply(&mut self, command: &Command) -> Result<(), ErrorKind> {
        let mut principals = self.principals.clone();
        let missing =
            |name: &str| if name.contains(' ') { ErrorKind::InvalidName } else { ErrorKind::PrincipalNotFound };
        match command {
            Command::CreatePrincipal { kind, name, grants, .. } => {
                if name.contains(' ') {
                    return Err(ErrorKind::InvalidName);
                }
                if principals.insert((*kind, name.clone()), numbers(grants)).is_some() {
                    return Err(ErrorKind::PrincipalExists);
                }
            }
            Command::SetPassword { user, .. } => {
                principals.get(&(PrincipalKind::User, user.clone())).ok_or_else(|| missing(user))?;
            }
            Command::DeletePrincipal { kind, name, .. } => {
                principals.remove(&(*kind, name.clone())).ok_or_else(|| missing(name))?;
            }
            Command::ChangeGrants { kind, name, grant, revoke, .. } => {
                let held = principals.get_mut(&(*kind, name.clone())).ok_or_else(|| missing(name))?;
                let revoked = numbers(revoke);
                held.retain(|number| !revoked.contains(number));
                held.extend(numbers(grant));
            }
            other => unreachable!("{other:?}"),
        }
        let manages = |held: &Held| held.iter().any(|number| GRANTS[*number].2 == "!");
        if !principals.values().any(manages) {
            return Err(ErrorKind::LastManager);
        }
        self.principals = principals;
        self.is_required |= matches!(command, Command::CreatePrincipal { is_founding: false, .. });
        Ok(())
    }

    fn may(&self, who: &(PrincipalKind, String), action: Action, topic: &str) -> bool {
        self.principals[who].iter().any(|number| {
            let (_, allowed, start, end) = GRANTS[*number];
            let is_meant = if start == "=" { topic == end } else { topic.starts_with(start) && topic.ends_with(end) };
            allowed == action && is_meant
        })
    }
}

fn numbers(grants: &BTreeSet<Grant>) -> Held {
    let number = |grant: &Grant| GRANTS.iter().position(|(text, ..)| *text == grant.to_string());
    grants.iter().map(|grant| number(grant).expect("grants come from the list")).collect()
}

fn credential(kind: PrincipalKind) -> Credential {
    match kind {
        PrincipalKind::User => Credential::Password(verifiers()),
        PrincipalKind::ApiKey => ApiKey::new("a", [1; 32]).credential(),
    }
}

fn verifiers() -> Verifiers {
    Verifiers {
        hash: PasswordHash { hash: vec![7], ..Default::default() },
        scram: ScramVerifier::default(),
        scram_sha512: None,
    }
}

fn grants() -> impl Strategy<Value = BTreeSet<Grant>> {
    let one = prop_oneof![3 => 0..GRANTS.len(), 1 => Just(GRANTS.len() - 1)];
    proptest::collection::btree_set(one.prop_map(|number| Grant::parse(GRANTS[number].0).unwrap()), 0..4)
}

fn commands() -> impl Strategy<Value = Command> {
    let time = WallMs(5);
    let who =
        || (0..2_usize, prop_oneof![9 => 0..2_usize, 1 => Just(2)]).prop_map(|(k, n)| (KINDS[k], NAMES[n].to_owned()));
    prop_oneof![
        4 => (who(), grants(), any::<bool>()).prop_map(move |((kind, name), grants, is_founding)| {
            Command::CreatePrincipal { kind, name, credential: credential(kind), grants, is_founding, time }
        }),
        1 => who().prop_map(move |(_, user)| Command::SetPassword { user, verifiers: verifiers(), time }),
        2 => who().prop_map(move |(kind, name)| Command::DeletePrincipal { kind, name, time }),
        4 => (who(), grants(), grants()).prop_map(move |((kind, name), grant, revoke)| {
            Command::ChangeGrants { kind, name, grant, revoke, allows_many: true, time }
        }),
    ]
}

fn founded() -> Catalog {
    let mut catalog = Catalog::default();
    let init = Command::InitCluster { cluster_id: Uid([3; 16]), node: NodeId(1), defaults_version: 0, time: WallMs(1) };
    catalog.apply(LogIndex(1), &init).unwrap();
    catalog
}

proptest! {
    #[test]
    fn everybody_may_do_what_his_grants_say_and_nothing_else(steps in proptest::collection::vec(commands(), 1..60)) {
        let mut model = Model::default();
        let mut catalog = founded();
        for (index, command) in (2..).zip(&steps) {
            prop_assert_eq!(Command::decode(&command.encode()), Ok(command.clone()));
            let before = catalog.view();
            let outcome = catalog.apply(LogIndex(index), command).map_err(|error| error.kind);
            prop_assert_eq!(&outcome, &model.apply(command).map(|()| Outcome::AccessChanged), "{:?}", command);
            let view = catalog.view();
            let access = &view.access;
            if outcome.is_err() {
                prop_assert_eq!(&view, &before);
            } else {
                prop_assert_eq!(access.version, index);
            }
            prop_assert_eq!((access.principals().len(), access.is_required), (model.principals.len(), model.is_required));
            for who in model.principals.keys() {
                let principal = access.principal(who.0, &who.1).expect("the model has it");
                for topic in TOPICS {
                    for action in [Action::Publish, Action::Subscribe, Action::Manage] {
                        let may = principal.topic_rights(topic).allow(action);
                        prop_assert_eq!(may, model.may(who, action, topic), "{} {} {}", principal, action, topic);
                    }
                }
            }
            let listed = KINDS.map(|kind| access.after(kind, "").count());
            prop_assert_eq!(listed[0] + listed[1], access.principals().len());
            prop_assert_eq!(Catalog::restore(&catalog.snapshot()), Ok(catalog.clone()));
        }
    }
}

#[test]
fn a_new_secret_is_told_from_the_former_one_and_other_grants_are_not_a_new_secret() {
    let mut catalog = founded();
    let kind = PrincipalKind::User;
    let name = || "ann".to_owned();
    let time = WallMs(5);
    let all = || Grant::all().collect::<BTreeSet<_>>();
    let create = || Command::CreatePrincipal {
        kind,
        name: name(),
        credential: credential(kind),
        grants: all(),
        is_founding: true,
        time,
    };
    catalog.apply(LogIndex(2), &create()).unwrap();
    let version = |catalog: &Catalog| catalog.view().access.principal(kind, "ann").unwrap().credential_version;
    assert!(!catalog.view().access.is_required, "the first node's own key obliges nobody");
    let one = [Grant::parse("publish:topic:a").unwrap()].into();
    let change =
        Command::ChangeGrants { kind, name: name(), grant: one, revoke: BTreeSet::new(), allows_many: true, time };
    catalog.apply(LogIndex(3), &change).unwrap();
    assert_eq!(version(&catalog), 2);
    catalog.apply(LogIndex(4), &Command::SetPassword { user: name(), verifiers: verifiers(), time }).unwrap();
    assert_eq!(version(&catalog), 2, "the password is the same");
    let verifiers = Verifiers { hash: PasswordHash { hash: vec![8], ..Default::default() }, ..verifiers() };
    catalog.apply(LogIndex(5), &Command::SetPassword { user: name(), verifiers, time }).unwrap();
    assert_eq!(version(&catalog), 5);
}

#[test]
fn grants_have_a_bound_that_is_exact() {
    let mut catalog = founded();
    let grants = |count: usize| {
        let topics = (1..count).map(|number| Grant::parse(&format!("publish:topic:t{number}")).unwrap());
        topics.chain([Grant::parse("manage:cluster:*").unwrap()]).collect::<BTreeSet<_>>()
    };
    let mut create = |index, count| {
        let kind = PrincipalKind::ApiKey;
        let (name, credential, grants) = (format!("k{count}"), credential(kind), grants(count));
        let time = WallMs(5);
        catalog.apply(
            LogIndex(index),
            &Command::CreatePrincipal { kind, name, credential, grants, is_founding: false, time },
        )
    };
    assert_eq!(create(2, MAX_PRINCIPAL_GRANTS), Ok(Outcome::AccessChanged));
    let error = create(3, MAX_PRINCIPAL_GRANTS + 1).unwrap_err();
    assert_eq!((error.kind, error.details.limit), (ErrorKind::LimitReached, Some(MAX_PRINCIPAL_GRANTS as u64)));

    // An older build's entry keeps its outcome on replay.
    assert_eq!(create(4, MAX_GRANTS), Ok(Outcome::AccessChanged));
    for (index, allows_many) in [(5, false), (6, true)] {
        let (kind, name, grant) = (PrincipalKind::ApiKey, format!("k{MAX_GRANTS}"), grants(MAX_GRANTS + 1));
        let change = Command::ChangeGrants { kind, name, grant, revoke: BTreeSet::new(), allows_many, time: WallMs(5) };
        assert_eq!(catalog.apply(LogIndex(index), &change).is_ok(), allows_many);
    }
}
