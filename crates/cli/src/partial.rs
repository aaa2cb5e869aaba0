//! How a listing shows that it lacks partitions: it prints the rest, and then fails.

use lockgate_command::Failure;

/// A sum that may lack partitions. A lower bound of zero says nothing.
pub(crate) fn at_least(sum: u64, text: String, unavailable: &[u32]) -> String {
    if unavailable.is_empty() { text } else { lower_bound(sum, &text) }
}

/// The partitions that a node leads, given the number of its partitions whose leader is unknown.
pub(crate) fn leads(known: u32, unknown_leaders: u32) -> String {
    if unknown_leaders == 0 { known.to_string() } else { lower_bound(known.into(), &known.to_string()) }
}

fn lower_bound(sum: u64, text: &str) -> String {
    if sum == 0 { "unknown".into() } else { format!(">={text}") }
}

/// Fails if any of the partitions or coordinators, which `noun` names, is unavailable.
pub(crate) fn require_complete(noun: &str, unavailable: &[u32]) -> Result<(), Failure> {
    if unavailable.is_empty() {
        return Ok(());
    }
    let plural = if unavailable.len() == 1 { "" } else { "s" };
    let numbers = Vec::from_iter(unavailable.iter().map(u32::to_string)).join(", ");
    let what = format!("the result leaves out unavailable {noun}{plural} {numbers}; check `lockgate cluster status`");
    Err(Failure::Unavailable(what))
}
