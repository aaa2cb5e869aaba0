//! `lockgate config show`.

use lockgate_server::config::{Kind, Value, table};
use serde_json::{Map, json};

use super::FileArgs;
use crate::args::Global;
use crate::failure::Failure;
use crate::output;

pub(crate) fn run(file: &FileArgs, global: &Global) -> Result<(), Failure> {
    let origins = file.load()?.origins;
    let text = || {
        let rows = origins
            .iter()
            .map(|(name, value, place)| [name.to_string(), show(name, value, Kind::show), place.to_string()]);
        output::table(["SETTING", "VALUE", "FROM"], rows)
    };
    let json = || {
        let settings = origins.iter().map(|(name, value, place)| {
            (name.to_string(), json!({ "value": show(name, value, Kind::show_bare), "from": place.to_string() }))
        });
        settings.collect::<Map<_, _>>().into()
    };
    output::print(global, text, json)
}

/// The settings of additional listeners are not in the table, and have no units.
fn show(name: &str, value: &Value, format: fn(&Kind, &Value) -> String) -> String {
    table::find(name).map_or_else(|| value.to_string(), |setting| format(&setting.kind, value))
}
