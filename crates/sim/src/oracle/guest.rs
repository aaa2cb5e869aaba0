//! A client whose permissions change while it publishes and reads. It checks each response against the permissions that
//! it may have had during the request.

use std::collections::BTreeMap;

use lockgate_wire::proto::auth::Credential;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::client::{Io, Phase};
use super::grants::{GUEST, Permissions};
use super::plain::Plain;
use super::topic_creator::is_transient;
use super::{Board, Role};
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// The longest requested wait for records.
const MAX_WAIT_MS: u64 = 3000;

pub(super) struct Guest {
    publisher: Plain,
    /// Fetches in flight, with their send times.
    fetches: BTreeMap<u64, Time>,
}

impl Guest {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self { publisher: Plain::new(rng), fetches: BTreeMap::new() }
    }

    fn fetch(&mut self, io: &mut Io<'_>) {
        let partition = io.board.pick(io.rng).1;
        let fetch = proto::Fetch {
            topic_id: partition.topic.0,
            partition: partition.partition,
            max_wait_ms: io.rng.below(MAX_WAIT_MS) as u32,
            ..proto::Fetch::default()
        };
        let request = io.request(&fetch);
        self.fetches.insert(request, io.now);
    }
}

/// Reports a response that no permission state from `since` on explains. `was_allowed` is `None` if the response is
/// inconclusive.
fn check(io: &mut Io<'_>, since: Time, was_allowed: Option<bool>, operation: &str, may: fn(&Permissions) -> bool) {
    let Some(was_allowed) = was_allowed else { return };
    let possible = io.board.grants.possible(since);
    if possible.iter().all(|permissions| may(permissions) != was_allowed) {
        let verdict = if was_allowed { "allowed" } else { "forbidden" };
        io.unexpected(format!(
            "the guest's {operation} of {since} was {verdict}, but its permissions were one of {possible:?}"
        ));
    }
}

impl Role for Guest {
    fn credential(&self) -> Credential {
        Credential::Login(proto::Login { user: GUEST.0.into(), password: GUEST.1.into() })
    }

    fn may_connect(&self, board: &Board) -> bool {
        board.grants.guest_exists
    }

    fn act(&mut self, io: &mut Io<'_>) {
        self.publisher.act(io);
        if self.fetches.is_empty() && !io.board.topics.is_empty() && io.phase == Phase::Chaos {
            self.fetch(io);
        }
        io.act_in(2 * SECOND);
    }

    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>) {
        let is_refused = |error: &Error| error.kind == ErrorKind::Forbidden;
        if let Some(since) = self.fetches.remove(&request) {
            let was_allowed = match &response {
                Ok(_) => Some(true),
                Err(error) if is_refused(error) => Some(false),
                Err(error) if is_transient(error) || error.kind == ErrorKind::OffsetOutOfRange => None,
                Err(error) => return io.unexpected(format!("the guest's fetch was refused: {error}")),
            };
            return check(io, since, was_allowed, "fetch", |permissions| permissions.subscribe);
        }
        let Some(since) = self.publisher.sent_at(request) else { return };
        let was_allowed = match &response {
            Ok(_) => Some(true),
            Err(error) => is_refused(error).then_some(false),
        };
        check(io, since, was_allowed, "publish", |permissions| permissions.publish);
        match response {
            Err(error) if is_refused(&error) => self.publisher.was_forbidden(io, request),
            response => self.publisher.on_response(io, request, response),
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        self.fetches.clear();
        self.publisher.on_disconnect(io);
    }

    fn pending_work(&self) -> Option<String> {
        (!self.fetches.is_empty()).then(|| "a fetch".to_owned()).or_else(|| self.publisher.pending_work())
    }
}
