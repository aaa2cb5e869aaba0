//! How a command changes access, which decides its order and when it is acknowledged.

use lockgate_catalog::Command;

/// Whether a change may revoke access.
pub(super) fn withdraws(command: &Command) -> bool {
    match command {
        Command::SetPassword { .. } | Command::DeletePrincipal { .. } | Command::ChangeGrants { .. } => true,
        Command::ChangeTenancy { change, .. } => change.withdraws(),
        _ => false,
    }
}

/// Whether a change grants permissions.
pub(super) fn gives(command: &Command) -> bool {
    match command {
        Command::CreatePrincipal { .. } => true,
        Command::ChangeTenancy { change, .. } => change.gives(),
        Command::ChangeGrants { grant, .. } => !grant.is_empty(),
        _ => false,
    }
}

/// Whether a planned change revokes a credential or a permission.
pub(super) fn shuts_out(command: &Command) -> bool {
    match command {
        Command::ChangeGrants { revoke, .. } => !revoke.is_empty(),
        _ => withdraws(command),
    }
}

/// Whether a change adds a credential or a permission.
pub(super) fn lets_in(command: &Command) -> bool {
    gives(command) || matches!(command, Command::SetPassword { .. })
}
