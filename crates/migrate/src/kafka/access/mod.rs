//! Copies and compares the source's ACLs and users. The copier creates no password.

mod copier;
pub(crate) mod implicit;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::proto::PrincipalKind;

pub(crate) use self::copier::reconcile;
pub(crate) use self::plan::Plan;
use crate::Finding;
use crate::fault::{Fault, Result};
use crate::kafka::Target;
use crate::kafka::purpose::quoted;

/// Kafka's permission type.
const DENY: i8 = 2;

/// A user or an API key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    kind: PrincipalKind,
    name: String,
}

type Grants = BTreeSet<String>;

impl Holder {
    fn noun(&self) -> &'static str {
        if self.kind == PrincipalKind::User { "user" } else { "key" }
    }

    fn subject(&self) -> String {
        format!("{} {}", self.noun(), self.name)
    }

    fn command(&self, verb: &str) -> String {
        format!("lockgate {} {verb} {}", self.noun(), quoted(&self.name))
    }

    /// A certificate's subject needs no password.
    fn is_certificate(&self) -> bool {
        self.name.contains('=')
    }

    fn missing(&self) -> Finding {
        let remedy = match self.is_certificate() {
            true => "log in to the target with the administrator key, and run `migrate copy`".into(),
            false => format!("run `{}`; the next `migrate copy` adds its ACLs", self.command("create")),
        };
        Finding::warning(
            self.subject(),
            "it has to be created on the target, because credentials cannot be copied",
            remedy,
        )
    }
}

async fn principals(target: &Target) -> Result<BTreeMap<Holder, Grants>> {
    let mut present = BTreeMap::new();
    for kind in [PrincipalKind::User, PrincipalKind::ApiKey] {
        let listed = target.client.access().list(kind).await?;
        present
            .extend(listed.into_iter().map(|one| (Holder { kind, name: one.name }, one.grants.into_iter().collect())));
    }
    Ok(present)
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) count: usize,
    pub(crate) findings: Vec<Finding>,
}

impl From<Fault> for Outcome {
    fn from(fault: Fault) -> Self {
        Self { count: 0, findings: vec![fault.finding("ACLs")] }
    }
}
