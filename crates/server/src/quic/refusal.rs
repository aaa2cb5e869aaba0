//! Maps QUIC handshake failures to the reasons and messages used for TLS.

use lockgate_wire::frame::FrameError;
use quinn::{ConnectionError, TransportErrorCode};
use rustls::{AlertDescription, Error};

use crate::driver::handshake::{Refusal, Refused};
use crate::driver::tls::{Remote, certificate_alert, refused};

/// QUIC error codes from this value up carry TLS alerts.
const ALERTS: u64 = 0x100;

pub(super) fn of(error: &ConnectionError) -> Refused {
    match error {
        ConnectionError::ConnectionClosed(close) => match alert(close.error_code) {
            Some(alert) => refused(Error::AlertReceived(alert), Remote::Client),
            None => broken(&format!("the client aborted the handshake: {close}")),
        },
        ConnectionError::TransportError(found) => match alert(found.code) {
            Some(AlertDescription::CertificateRequired) => refused(Error::NoCertificatesPresented, Remote::Client),
            Some(AlertDescription::NoApplicationProtocol) => {
                broken("the client did not offer the ALPN protocol lockgate")
            }
            Some(alert) if certificate_alert(alert).is_some() => Refused::new(
                Refusal::ClientCertificate,
                FrameError::Handshake(format!("TLS: the client's certificate was rejected: {}", found.reason)),
            ),
            _ => broken(&found.to_string()),
        },
        error => broken(&error.to_string()),
    }
}

pub(super) fn timed_out() -> Refused {
    broken("the handshake timed out (sessions.hello_timeout)")
}

fn broken(what: &str) -> Refused {
    Refused::new(Refusal::Protocol, FrameError::Handshake(format!("QUIC: {what}")))
}

fn alert(code: TransportErrorCode) -> Option<AlertDescription> {
    let number = u64::from(code).checked_sub(ALERTS)?;
    u8::try_from(number).ok().map(AlertDescription::from)
}
