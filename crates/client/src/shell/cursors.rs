//! Cursors: named positions that the broker stores with each partition.

use lockgate_wire::{Offset, proto};

use super::client::Client;
use crate::core::{ReaderKey, Resend, Topic};
use crate::error::ClientError;
use crate::shell::partial::{Partial, gather};

/// Cursors of one page of a listing.
const PAGE: u32 = 1_000;

/// The cursors of one topic. Created by [`Client::cursors`].
///
/// A commit without `force` is idempotent and is retried until it gets a response. Other changes are not retried after
/// an attempt gets no response. Cancel safety: a change whose future is dropped may still be applied.
#[derive(Clone)]
pub struct Cursors {
    client: Client,
    topic: Topic,
    /// The reader whose positions are committed.
    reader: Option<ReaderKey>,
}

impl Cursors {
    pub(super) fn new(client: Client, topic: Topic) -> Self {
        Self { client, topic, reader: None }
    }

    pub(super) fn of_reader(client: Client, topic: Topic, reader: ReaderKey) -> Self {
        Self { client, topic, reader: Some(reader) }
    }

    /// Returns the cursors' topic.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns a cursor's position in a partition, or `None` if it is not set.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn get(&self, name: &str, partition: u32) -> Result<Option<Offset>, ClientError> {
        let topic_id = self.client.id_of(&self.topic)?;
        let asked = proto::GetCursor { topic_id, partition, name: name.to_owned() };
        let ok: proto::GetCursorOk = self.client.call(&asked, Resend::Safe).await?;
        Ok(ok.offset.map(Offset))
    }

    /// Sets a cursor to the next offset to read. The commit is durable once this returns. Moving backwards requires
    /// `force`.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_name`, or `cursor_backwards` if another reader has committed a
    /// later offset; [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn commit(&self, name: &str, partition: u32, offset: Offset, force: bool) -> Result<(), ClientError> {
        let reader = self.reader.filter(|_| !force);
        let epoch =
            reader.and_then(|key| self.client.inner.shared.look(|state| state.core.leader_epoch(key, partition)));
        let commit = proto::CommitCursor {
            topic_id: self.client.id_of(&self.topic)?,
            partition,
            name: name.to_owned(),
            offset: offset.0,
            force,
            after_epoch: epoch.unwrap_or(0),
        };
        // Back and forth again is not the same as once.
        let resend = if force { Resend::Never } else { Resend::Repeatable };
        let _: proto::CommitCursorOk = self.client.call(&commit, resend).await?;
        Ok(())
    }

    /// Lists a partition's cursors, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn list(&self, partition: u32) -> Result<Vec<proto::Cursor>, ClientError> {
        let mut cursors: Vec<proto::Cursor> = Vec::new();
        loop {
            let after = cursors.last().map(|cursor| cursor.name.clone()).unwrap_or_default();
            let topic_id = self.client.id_of(&self.topic)?;
            let asked = proto::ListCursors { topic_id, partition, after, limit: PAGE };
            let ok: proto::ListCursorsOk = self.client.call(&asked, Resend::Safe).await?;
            let more = ok.more && !ok.cursors.is_empty();
            cursors.extend(ok.cursors);
            if !more {
                return Ok(cursors);
            }
        }
    }

    /// Lists the cursors of every available partition.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn list_available(&self) -> Result<Partial<Vec<proto::Cursor>>, ClientError> {
        gather(self.topic.partitions, |partition| {
            let cursors = self.clone();
            async move { cursors.list(partition).await }
        })
        .await
    }

    /// Deletes a cursor from a partition and returns whether it existed.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn delete(&self, name: &str, partition: u32) -> Result<bool, ClientError> {
        let topic_id = self.client.id_of(&self.topic)?;
        let delete = proto::DeleteCursor { topic_id, partition, name: name.to_owned() };
        let ok: proto::DeleteCursorOk = self.client.call(&delete, Resend::Never).await?;
        Ok(ok.existed)
    }
}
