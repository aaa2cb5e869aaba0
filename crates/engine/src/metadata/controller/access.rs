//! How a command changes access, which decides its order and when it is acknowledged.

use lockgate_catalog::Command;

/// Whether a change may take something from somebody.
pub(super) fn withdraws(command: &Command) -> bool {
    match command {
        Command::SetPassword { .. } | Command::DeletePrincipal { .. } | Command::ChangeGrants { .. } => true,
        Command::ChangeTenancy { change, .. } => change.withdraws(),
        _ => false,
    }
}

/// Whether a change gives somebody permissions.
pub(super) fn gives(command: &Command) -> bool {
    match command {
        Command::CreatePrincipal { .. } => true,
        Command::ChangeTenancy { change, .. } => change.gives(),
        Command::ChangeGrants { grant, .. } => !grant.is_empty(),
        _ => false,
    }
}

/// Whether a planned change takes a credential or a permission from somebody.
pub(super) fn shuts_out(command: &Command) -> bool {
    match command {
        Command::ChangeGrants { revoke, .. } => !revoke.is_empty(),
        _ => withdraws(command),
    }
}

/// Whether a change gives somebody a credential or a permission.
pub(super) fn lets_in(command: &Command) -> bool {
    gives(command) || matches!(command, Command::SetPassword { .. })
}
