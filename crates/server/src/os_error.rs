//! Names the limit behind an error of the operating system, whose own text often suggests another resource.

use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::{io, thread};

use rustix::io::Errno;

/// Describes an error from creating a thread, a socket, a poller or a ring. Files have `DiskError`.
pub(crate) fn explain(error: &io::Error) -> String {
    match limit(error) {
        Some(limit) => format!("{error}; raise {limit}"),
        None => error.to_string(),
    }
}

/// The limit that such a call has reached.
pub(crate) fn limit(error: &io::Error) -> Option<&'static str> {
    Some(match Errno::from_io_error(error)? {
        Errno::AGAIN => "the limit on threads (pids.max, TasksMax or ulimit -u), or lower shards.count",
        Errno::MFILE => "the limit on open files (ulimit -n)",
        Errno::NFILE => "the machine's limit on open files (fs.file-max)",
        Errno::NOMEM | Errno::NOBUFS => "the limit on memory, or on locked memory (ulimit -l)",
        Errno::NOSPC => "the limit on epoll watches (fs.epoll.max_user_watches)",
        _ => return None,
    })
}

/// Checks that the process can get its first threads and descriptors, for lack of which the async runtime would panic.
pub(crate) fn check_minimum() -> io::Result<()> {
    const PROBES: usize = 8;
    let _sockets = io::Result::<Vec<_>>::from_iter((0..PROBES).map(|_| UnixStream::pair()))?;
    let gate = Mutex::new(());
    thread::scope(|scope| {
        let closed = gate.lock();
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, || drop(gate.lock()));
        let threads = io::Result::<Vec<_>>::from_iter((0..PROBES).map(spawn))?;
        drop(closed);
        // A thread counts against the limit until it is joined.
        threads.into_iter().for_each(|thread| drop(thread.join()));
        Ok(())
    })
}
