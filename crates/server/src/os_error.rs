//! Names the limit behind an error of the operating system, whose own text often suggests another resource.

use std::io;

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
        Errno::AGAIN => "the limit on threads (a container's pids limit, TasksMax or ulimit -u), or lower shards.count",
        Errno::MFILE => "the limit on open files (ulimit -n)",
        Errno::NFILE => "the machine's limit on open files (fs.file-max)",
        Errno::NOMEM | Errno::NOBUFS => "the limit on memory, or on locked memory (ulimit -l)",
        Errno::NOSPC => "the limit on epoll watches (fs.epoll.max_user_watches)",
        _ => return None,
    })
}
