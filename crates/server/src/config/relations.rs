//! Validation of constraints that involve more than one setting or a setting's own bounds.

use lockgate_engine::catalog_limits::SCRAM_ITERATIONS;
use lockgate_storage::journal::{BLOCK_BYTES, JournalConfig};
use lockgate_wire::frame::DEFAULT_MAX_FRAME_BYTES;

use super::listeners::QUIC_WITHOUT_CERTIFICATE;
use super::value::size;
use super::{ConfigError, Origin, Values};

/// The overhead of a batch in a frame or a journal write: `max_batch_bytes` plus this must fit in both.
pub(crate) const BATCH_OVERHEAD_BYTES: u64 = 64 * 1024;
/// The default `max_batch_bytes` of a topic.
const DEFAULT_MAX_BATCH_BYTES: u64 = 1024 * 1024;
/// The first block of a journal file.
const JOURNAL_HEADER_BYTES: u64 = BLOCK_BYTES as u64;

pub(crate) fn check(values: &Values, errors: &mut Vec<ConfigError>) {
    for name in ["limits.frame_bytes", "journal.max_write_bytes"] {
        let needed = DEFAULT_MAX_BATCH_BYTES + BATCH_OVERHEAD_BYTES;
        let found = values.number(name);
        if found < needed {
            errors.push(error(
                values,
                &[name],
                format!(
                    "{} is too small: it must hold a topic's default max_batch_bytes ({}) plus {} of overhead, at \
                     least {needed}",
                    size(found),
                    size(DEFAULT_MAX_BATCH_BYTES),
                    size(BATCH_OVERHEAD_BYTES)
                ),
            ));
        }
    }
    let (rounds, fewest) = (values.number("kafka.scram_iterations"), *SCRAM_ITERATIONS.start());
    if (1..fewest.into()).contains(&rounds) {
        let problem = format!("{rounds} is too low: clients require at least {fewest}; 0 selects the default");
        errors.push(error(values, &["kafka.scram_iterations"], problem));
    }
    let (file, write) = (values.number("journal.file_bytes"), values.number("journal.max_write_bytes"));
    if write + JOURNAL_HEADER_BYTES > file {
        errors.push(error(
            values,
            &["journal.max_write_bytes", "journal.file_bytes"],
            format!(
                "a write of {} and the {} header do not fit a file of {}",
                size(write),
                size(JOURNAL_HEADER_BYTES),
                size(file)
            ),
        ));
    }
    let (max, files_min) = (values.number("journal.max_bytes"), JournalConfig::FILES_MIN);
    if max < files_min * file {
        errors.push(error(
            values,
            &["journal.max_bytes", "journal.file_bytes"],
            format!(
                "a journal of {} cannot hold {files_min} files of {}: two written in turn and two in reserve",
                size(max),
                size(file)
            ),
        ));
    }
    let (unanswered, frame) = (values.number("limits.unanswered_bytes"), values.number("limits.frame_bytes"));
    // The default shrinks with limits.unanswered_bytes, down to the size that every client expects.
    let is_default = *values.origin("limits.frame_bytes") == Origin::Default;
    let frame = if is_default { u64::from(DEFAULT_MAX_FRAME_BYTES) } else { frame };
    if unanswered < frame {
        errors.push(error(
            values,
            &["limits.unanswered_bytes", "limits.frame_bytes"],
            format!(
                "a connection may hold {} of in-flight requests, but a single frame may be {}",
                size(unanswered),
                size(frame)
            ),
        ));
    }
    for (name, needed) in [
        ("tls.cert_file", "tls.key_file"),
        ("tls.key_file", "tls.cert_file"),
        ("tls.client_ca_file", "tls.cert_file"),
        ("admin.tls_cert_file", "admin.tls_key_file"),
        ("admin.tls_key_file", "admin.tls_cert_file"),
    ] {
        if values.file(name).is_some() && values.file(needed).is_none() {
            errors.push(error(values, &[name], format!("TLS also requires {needed}")));
        }
    }
    if values.word("tls.quic") == "on" && values.file("tls.cert_file").is_none() {
        errors.push(error(values, &["tls.quic"], QUIC_WITHOUT_CERTIFICATE.into()));
    }
    let (client, admin) = (values.address("listen"), values.address("admin.listen"));
    if client == admin && client.port() != 0 {
        errors.push(error(
            values,
            &["admin.listen", "listen"],
            format!("clients and admin cannot both listen on {client}"),
        ));
    }
}

/// An error attributed to the first of these settings that was set explicitly.
pub(super) fn error(values: &Values, names: &[&'static str], problem: String) -> ConfigError {
    let set = names.iter().copied().find(|name| *values.origin(name) != Origin::Default);
    let name = set.unwrap_or(names[0]);
    ConfigError { origin: values.origin(name).clone(), setting: Some(name.to_owned()), problem }
}
