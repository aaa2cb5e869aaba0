//! Measures the data directory's volume for the shards, and keeps its ballast and reserve. It has its own thread, because a file
//! system can hang.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, Sender, bounded, select};

use crate::disk::RealDisk;
use crate::disk::ballast::Ballast;
use crate::inbox::{InboxSender, Message};

const REPORT_EVERY: Duration = Duration::from_secs(1);
/// With less free space, a fast writer could pass both watermarks between two reports…
const WATCHED_BYTES: u64 = 16 << 30;
/// …so it is measured more often, and reported once it has changed by this part.
const WATCH_EVERY: Duration = Duration::from_millis(50);
const REPORTED_PART: u64 = 32;

/// How long a shutdown waits for the thread. Until it ends, it keeps the data directory locked.
const END_WAIT: Duration = Duration::from_secs(2);

/// Ends the thread when it is dropped.
pub(super) struct DiskSpace {
    running: Option<Sender<()>>,
    ended: Receiver<()>,
}

impl Drop for DiskSpace {
    fn drop(&mut self) {
        self.running = None;
        _ = self.ended.recv_timeout(END_WAIT);
    }
}

/// The shards' own periodic tasks are due then too, so that an idle shard wakes less often.
fn until_next_second() -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(1) - Duration::from_nanos(now.subsec_nanos().into())
}

/// Starts the thread.
pub(super) fn start(
    directory: PathBuf,
    disk: Arc<RealDisk>,
    ballast: Ballast,
    inboxes: Arc<[InboxSender]>,
) -> io::Result<DiskSpace> {
    let [(running, dropped), (end, ended)] = [(); 2].map(|()| bounded(0));
    std::thread::Builder::new().name("disk-space".into()).spawn(move || {
        let mut reported: Option<(Instant, u64, bool)> = None;
        loop {
            let [capacity_bytes, free_bytes] = crate::disk::volume_space(&directory);
            let reserve = disk.reserve.replenish(&*disk, free_bytes);
            let [_, free_bytes] = crate::disk::volume_space(&directory);
            if reported.is_none_or(|(at, free, was_short)| {
                let has_changed = !was_short && free.abs_diff(free_bytes) > free / REPORTED_PART;
                at.elapsed() + WATCH_EVERY >= REPORT_EVERY || has_changed || was_short != reserve.is_short
            }) {
                reported = Some((Instant::now(), free_bytes, reserve.is_short));
                let message = || Message::DiskSpace { capacity_bytes, free_bytes, reserve };
                inboxes.iter().for_each(|inbox| drop(inbox.try_send(message())));
                crate::huge_pages::review(inboxes.len());
                if let Err(error) = ballast.replenish(&disk, free_bytes) {
                    tracing::debug!("cannot create the ballast: {error}");
                }
            }
            let pause = if free_bytes < WATCHED_BYTES { WATCH_EVERY } else { until_next_second() };
            let is_over = select! {
                recv(dropped) -> _ => true,
                recv(disk.reserve.changes) -> _ => false,
                default(pause) => false,
            };
            if is_over {
                return drop((disk, end));
            }
        }
    })?;
    Ok(DiskSpace { running: Some(running), ended })
}
