//! Detects changes of a collection that is read in several pages, between which Redis serves other clients.

use bytes::Bytes;

use crate::fault::Fault;
use crate::redis::client::{Command, Connection, Reply};

/// A `WATCH` of one key. A read-only Redis user may lack that command, so the replies to some probes are compared too.
pub(super) struct Watch {
    pub(super) is_watching: bool,
    probes: Vec<Command>,
    replies: Vec<Reply>,
}

impl Watch {
    pub(super) async fn start(source: &mut Connection, key: &Bytes, probes: Vec<Command>) -> Result<Self, Fault> {
        let is_watching = matches!(source.call(vec!["WATCH".into(), key.clone()]).await?, Reply::Text(_));
        Ok(Self { is_watching, replies: source.pipeline(&probes).await?, probes })
    }

    pub(super) async fn has_changed(self, source: &mut Connection) -> Result<bool, Fault> {
        let differs = source.pipeline(&self.probes).await? != self.replies;
        if !self.is_watching {
            return Ok(differs);
        }
        let replies = source.pipeline(&["MULTI", "EXEC", "UNWATCH"].map(|verb| vec![verb.into()])).await?;
        Ok(differs || replies[1] == Reply::Null)
    }
}
