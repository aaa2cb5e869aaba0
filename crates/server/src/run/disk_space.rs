//! Measures the data directory's volume for the shards. It has its own thread, because a file system can hang.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use crate::inbox::{InboxSender, Message};

const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Starts the thread, which ends when the result is dropped.
pub(super) fn start(directory: PathBuf, inboxes: Arc<[InboxSender]>) -> io::Result<Sender<()>> {
    let (guard, dropped) = bounded(0);
    std::thread::Builder::new().name("disk-space".into()).spawn(move || {
        loop {
            let [capacity_bytes, free_bytes] = crate::disk::volume_space(&directory);
            inboxes.iter().for_each(|inbox| drop(inbox.try_send(Message::DiskSpace { capacity_bytes, free_bytes })));
            if dropped.recv_timeout(MEASURE_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    })?;
    Ok(guard)
}
