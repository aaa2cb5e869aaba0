//! The id and epoch of a fetch session. A session belongs to its connection: on another one, the client starts again.

use crate::context::Cx;
use crate::errors::Code;

/// The epoch that requests a new session.
const INITIAL: i32 = 0;
/// The epoch that closes a session, or requests none.
const FINAL: i32 = -1;

/// Whether a request and its response name all partitions, or only those that have changed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scope {
    Full,
    Incremental,
}

#[derive(Default)]
pub(super) struct Session {
    /// 0: there is none.
    id: i32,
    next_epoch: i32,
    uses_topic_ids: bool,
}

impl Session {
    pub(super) fn id(&self) -> i32 {
        self.id
    }

    /// Applies a request's session id and epoch, which old versions lack.
    pub(super) fn advance(&mut self, cx: &Cx, version: i16, requested: Option<(i32, i32)>) -> Result<Scope, Code> {
        let uses_topic_ids = version >= 13;
        match requested.unwrap_or((0, FINAL)) {
            (_, FINAL) => *self = Self::default(),
            (_, INITIAL) => {
                let id = (u128::from_le_bytes(cx.random()) as i32 & i32::MAX).max(1);
                *self = Self { id, next_epoch: 1, uses_topic_ids };
            }
            (id, _) if id == 0 || id != self.id => return Err(Code::FetchSessionIdNotFound),
            (_, epoch) if epoch != self.next_epoch => return Err(Code::InvalidFetchSessionEpoch),
            _ if uses_topic_ids != self.uses_topic_ids => return Err(Code::FetchSessionTopicIdError),
            (_, epoch) => {
                self.next_epoch = epoch.checked_add(1).unwrap_or(1);
                return Ok(Scope::Incremental);
            }
        }
        Ok(Scope::Full)
    }
}
