//! Fingerprints where a data directory is, so that backups can tell a copy from its original.

use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use lockgate_engine::Site;
use ring::digest::{SHA256, digest};

/// A container may lack the first.
const HOST_FILES: [&str; 2] = ["/etc/machine-id", "/proc/sys/kernel/hostname"];

/// `None`: the directory cannot be examined.
pub(crate) fn site(directory: &Path) -> Option<Site> {
    let metadata = fs::metadata(directory).ok()?;
    // Not the inode, which some file systems number anew at each mount.
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let mut location = HOST_FILES.map(|file| fs::read(file).unwrap_or_default()).concat();
    location.extend(fs::canonicalize(directory).ok()?.into_os_string().into_vec());
    Some(Site {
        directory: created.map_or(0, |time| time.as_nanos() as u64),
        location: u64::from_le_bytes(*digest(&SHA256, &location).as_ref().first_chunk()?),
    })
}
