//! Rotates a tenant's signing keys, and lists them.

use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::Role;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::history::{KeyEvent, Observation};
use crate::time::SECOND;

const TENANT: &str = "acme";

#[derive(Clone, Copy, Debug)]
enum Request {
    Register,
    Rotate { revokes: bool },
    List,
}

#[derive(Default)]
pub(super) struct KeyRotator {
    is_registered: bool,
    in_flight: Option<Request>,
}

impl Role for KeyRotator {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(SECOND / 20..=2 * SECOND);
        if self.in_flight.is_some() || io.phase != Phase::Chaos {
            return;
        }
        let tenant = TENANT.to_owned();
        self.in_flight = Some(if !self.is_registered {
            io.request(&proto::ChangeTenant { name: tenant, create: true, ..Default::default() });
            Request::Register
        } else if io.rng.coin() {
            let revokes = io.rng.per_mille(300);
            io.request(&proto::RotateSigningKey { tenant, revoke_previous: revokes });
            Request::Rotate { revokes }
        } else {
            io.request(&proto::ListIdentityProviders { tenant });
            Request::List
        });
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some(request) = self.in_flight.take() else { return };
        match (request, response) {
            (Request::Register, Ok(_) | Err(Error { kind: ErrorKind::PrincipalExists, .. })) => {
                self.is_registered = true
            }
            (Request::Rotate { revokes }, Ok(_)) => io.record(Observation::Keys(KeyEvent::Rotated { revokes })),
            (Request::List, Ok(frame)) => {
                let keys = frame.message::<proto::ListIdentityProvidersOk>().unwrap_or_default().keys;
                io.record(Observation::Keys(KeyEvent::Listed(keys.iter().map(|key| key.id).collect())));
            }
            (_, Err(error)) if is_transient(&error) => {}
            (_, Err(error)) => io.unexpected(format!("{request:?} failed: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.map(|request| format!("{request:?}"))
    }
}
