//! Users that are named after the subject of a client certificate, as in Kafka's `User:CN=app,O=acme`.
//!
//! Such a name has no tenant, so a tenant's manager cannot claim another party's certificate.

use lockgate_wire::name::{MAX_NAME_BYTES, check_principal_name, shown};
use lockgate_wire::{Error, ErrorKind};

/// Whether a user's name starts like a distinguished name. No other valid name contains `=`.
pub fn is_subject(name: &str) -> bool {
    let is_attribute = |text: &str| text.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'.'));
    name.split_once('=').is_some_and(|(attribute, _)| !attribute.is_empty() && is_attribute(attribute))
}

/// A user's name is that of any principal, or a certificate's subject in the form of RFC 2253.
pub fn check_user_name(name: &str) -> Result<(), Error> {
    if !is_subject(name) {
        return check_principal_name(name);
    }
    if name.len() <= MAX_NAME_BYTES && !name.contains('/') && !name.contains(char::is_control) {
        return Ok(());
    }
    let message = format!(
        "invalid certificate subject `{}` of {} bytes; use at most {MAX_NAME_BYTES} bytes without slashes or control \
         characters, or map the certificate to a user with `lockgate certificate map`",
        shown(name),
        name.len()
    );
    Err(Error::new(ErrorKind::InvalidName, message))
}
