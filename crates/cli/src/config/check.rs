//! `lockgate config check`.

use lockgate_command::{Failure, Global, output};
use lockgate_server::Checked;
use serde_json::json;

use crate::server::SettingArgs;

pub(crate) fn run(settings: SettingArgs, global: &Global) -> Result<(), Failure> {
    let config = settings.load(Vec::new())?;
    let Checked { warnings, user_id } = lockgate_server::check(&config).map_err(Failure::Server)?;
    for warning in &warnings {
        output::note(global, format!("warning: {warning}"));
    }
    let text = || match user_id {
        Some(user) => format!("the configuration is valid for user id {user}, who owns the data directory"),
        None => "the configuration is valid".to_owned(),
    };
    output::confirm(global, text, || json!({ "ok": true, "warnings": warnings, "user_id": user_id }))
}
