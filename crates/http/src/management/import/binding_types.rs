//! The types of bindings' arguments, which RabbitMQ's JSON loses although a headers exchange matches by them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_wire::Error;
use lockgate_wire::amqp::Arguments;
use lockgate_wire::name::shown;
use lockgate_wire::proto::amqp_value::Value as Argument;
use serde_json::Value;

use super::Export;
use super::report::{Report, label};
use crate::management::fields;

/// RabbitMQ writes a void value as this string.
const VOID: &str = "undefined";
const BINARY_PREFIX: &str = "Not UTF-8, base64 is: ";

pub(super) const PRESENCE: &str = "it matches any value of its header; if it meant the text `undefined`, bind it again";
pub(super) const LOST_TYPE: &str =
    "RabbitMQ's export does not show its exact type, so it may not match; have its application bind it again";

/// Whether RabbitMQ has written the file.
pub(super) fn are_lost(export: &Export) -> bool {
    export.0["rabbit_version"].is_string() && export.0["product_name"] != "Lockgate"
}

/// A binding's arguments. Where the text is ambiguous, they route more messages rather than fewer.
pub(super) fn restore(binding: &Value) -> Result<Arguments, Error> {
    let mut arguments = fields::arguments(binding)?;
    for (name, argument) in &mut arguments {
        let given = &binding["arguments"][name];
        if given == VOID {
            argument.value = None;
        } else if let Some(float) = given.as_f64().filter(|_| given.is_f64()) {
            argument.value = Some(Argument::Other([&b"d"[..], &float.to_be_bytes()].concat().into()));
        } else if let Some(bytes) =
            given.as_str().and_then(|text| STANDARD.decode(text.strip_prefix(BINARY_PREFIX)?).ok())
        {
            let length = (bytes.len() as u32).to_be_bytes();
            argument.value = Some(Argument::Other([&b"S"[..], &length, &bytes].concat().into()));
        }
    }
    Ok(arguments)
}

/// Notes the arguments whose types [`restore`] has to guess. A fraction may have been a decimal.
pub(super) fn note(export: &Export, report: &mut Report) {
    for (at, binding) in export.section("bindings").iter().enumerate().filter(|_| are_lost(export)) {
        for (name, value) in binding["arguments"].as_object().into_iter().flatten() {
            if value == VOID || value.is_f64() || value.is_array() || value.is_object() {
                let what = format!("argument `{}` of {}", shown(name), label("binding", binding, at));
                report.note(what, if value == VOID { PRESENCE } else { LOST_TYPE });
            }
        }
    }
}
