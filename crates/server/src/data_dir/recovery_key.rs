//! The key with which an operator regains administrator access. An empty file in the data directory requests one.
//!
//! A start consumes the request and draws a new key. It never reads an earlier key, so no restart brings back one that
//! was revoked.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use lockgate_engine::access::ApiKey;

use crate::random::random;

/// The file that the operator creates.
const REQUEST_FILE: &str = "recover-admin";
/// The file that gets the key.
const KEY_FILE: &str = "recovery-key";

/// Creates and stores a key if the directory has a request. A failure is only logged, since the node can still serve.
pub(crate) fn take_requested(directory: &Path) -> Option<ApiKey> {
    let request = directory.join(REQUEST_FILE);
    if !request.exists() {
        return None;
    }
    match create(directory) {
        Ok(key) => {
            tracing::warn!(
                "audit: request API key {} with every permission, by the file {}; the key is stored in {}",
                key.name(),
                request.display(),
                directory.join(KEY_FILE).display()
            );
            Some(key)
        }
        Err(error) => {
            tracing::error!(
                "cannot create the recovery key in {}: {error}; correct that, create {REQUEST_FILE} again and restart",
                directory.display()
            );
            None
        }
    }
}

fn create(directory: &Path) -> io::Result<ApiKey> {
    fs::remove_file(directory.join(REQUEST_FILE))?;
    // The catalog may still have the key of an earlier recovery, so each has its own name.
    let suffix = u32::from_le_bytes(random().map_err(io::Error::from_raw_os_error)?);
    let key = ApiKey::new(&format!("recovery-{suffix:08x}"), random().map_err(io::Error::from_raw_os_error)?);
    let path = directory.join(KEY_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{}", key.reveal())?;
    file.sync_all()?;
    // The request must be gone for good before the catalog has the key.
    File::open(directory)?.sync_all()?;
    Ok(key)
}
