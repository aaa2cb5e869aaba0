//! The API key that is made with the data directory, in a file that its owner alone can read. Whoever has it may do
//! everything, so that there is a way in as soon as everybody has to authenticate.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use lockgate_engine::access::ApiKey;

use super::{DataDirError, IdentityError, random};
use crate::cluster_key::ClusterKey;

/// The file.
pub const FILE: &str = "admin-key";
/// The key's name.
const NAME: &str = "admin";
/// Maximum size of the file.
const MAX_FILE_BYTES: u64 = 4096;

/// Makes the key and keeps it durably. Nodes of one cluster have the same one, whichever of them is asked first. What a start that was cut short has left is replaced: nobody was told of it.
pub(super) fn make(directory: &Path, cluster: Option<&ClusterKey>) -> Result<ApiKey, DataDirError> {
    let path = directory.join(FILE);
    let failed = |stage| move |error| DataDirError::Io { stage, path: directory.join(FILE), error };
    let bits = match cluster {
        Some(cluster) => cluster.secret.shared().ok_or(DataDirError::FounderWithoutSecret)?.derive("admin key"),
        None => random().map_err(|errno| DataDirError::Identity {
            path: directory.into(),
            error: IdentityError::NoEntropy(errno),
        })?,
    };
    let key = ApiKey::new(NAME, bits);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed("removing")(error)),
        _ => {}
    }
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(&path).map_err(failed("making"))?;
    writeln!(file, "{}", key.reveal()).and_then(|()| file.sync_all()).map_err(failed("writing"))?;
    Ok(key)
}

/// The key, if its file is there. It is needed no more once the catalog has it.
pub(super) fn read(directory: &Path) -> Option<ApiKey> {
    let file = fs::File::open(directory.join(FILE)).ok()?;
    ApiKey::parse(lockgate_wire::text::read(file, MAX_FILE_BYTES).ok()?.trim())
}
