//! How a listing shows that it lacks partitions: it prints the rest, and then fails.

use lockgate_command::Failure;

/// A sum that may lack partitions. A lower bound of zero says nothing.
pub(crate) fn at_least(sum: u64, text: String, unavailable: &[u32]) -> String {
    match (unavailable, sum) {
        ([], _) => text,
        (_, 0) => "unknown".into(),
        _ => format!(">={text}"),
    }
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
