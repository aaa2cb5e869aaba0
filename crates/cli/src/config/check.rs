//! `lockgate config check`.

use serde_json::json;

use super::FileArgs;
use crate::args::Global;
use crate::failure::Failure;
use crate::output;

pub(crate) fn run(file: &FileArgs, global: &Global) -> Result<(), Failure> {
    let config = file.load()?;
    let warnings = [lockgate_server::certificate_warnings(&config), config.warnings].concat();
    for warning in &warnings {
        output::note(global, format!("warning: {warning}"));
    }
    output::confirm(global, || "the configuration is valid".into(), || json!({ "ok": true, "warnings": warnings }))
}
