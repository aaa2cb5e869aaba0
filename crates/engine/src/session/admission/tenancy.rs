//! Admission of requests about tenants, namespaces, roles and certificate rules. The catalog validates them.

use lockgate_catalog::Command;
use lockgate_catalog::access::tenant::TenancyChange;
use lockgate_catalog::features::TENANTS;
use lockgate_catalog::limits::MAX_GRANTS;
use lockgate_wire::{Error, ErrorKind};

use super::{Admission, Admitted, at_most};
use crate::api::ControllerRequest;

pub(super) fn change(admission: &Admission<'_>, change: TenancyChange) -> Result<Admitted<'static>, Error> {
    admission.identity.check_manager_of(change.scope())?;
    check_feature(admission)?;
    if let TenancyChange::Role(role) = &change {
        at_most("grants in one request", role.grant.len().max(role.revoke.len()) as u64, MAX_GRANTS as u64)?;
    }
    let command = Command::ChangeTenancy { change, time: admission.time };
    Ok(Admitted::Controller(ControllerRequest::ChangeAccess { command, made: None }))
}

/// An older build could not decode the command.
pub(super) fn check_feature(admission: &Admission<'_>) -> Result<(), Error> {
    if admission.node.uses_all_features() || admission.view.has_features(TENANTS) {
        return Ok(());
    }
    let message = "this needs the cluster feature \"tenants\"; upgrade every node, and leave cluster.finalize_features \
                   set to auto";
    Err(Error::new(ErrorKind::NotSupported, message))
}
