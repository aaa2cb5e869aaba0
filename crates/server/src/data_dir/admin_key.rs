//! The administrator API key, created with the data directory in a file that only its owner can read. It has every
//! permission, so that the operator keeps access once authentication is required.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use lockgate_engine::ClusterView;
use lockgate_engine::access::ApiKey;
use lockgate_wire::proto::PrincipalKind;

use super::{DataDirError, IdentityError};
use crate::cluster_key::ClusterKey;
use crate::random::random;

/// The file.
pub const FILE: &str = "admin-key";
/// The key's name.
const NAME: &str = "admin";
/// Maximum size of the file.
const MAX_FILE_BYTES: u64 = 4096;

/// The founders' key. A rotation does not change it, so it comes from the older secret. `None` for a node credential.
pub(super) fn derive(cluster: &ClusterKey) -> Option<ApiKey> {
    let secret = cluster.previous.as_ref().unwrap_or(&cluster.secret).shared()?;
    Some(ApiKey::new(NAME, secret.derive("admin key")))
}

/// Whether the cluster accepts the API key that this secret derives, or during a rotation the previous one.
pub fn accepts_derived_key(view: &ClusterView, cluster: &ClusterKey) -> bool {
    derive(cluster).is_some_and(|key| is_valid(view, &key))
}

pub(crate) fn is_valid(view: &ClusterView, key: &ApiKey) -> bool {
    view.access.principal(PrincipalKind::ApiKey, key.name()).is_some_and(|one| one.credential.is(&key.credential()))
}

/// Creates the key and stores it durably. Founders derive it from the cluster secret, so it is the same on all of them.
/// A key left by an interrupted first start is replaced, since it was never printed.
pub(super) fn create(directory: &Path, cluster: Option<&ClusterKey>) -> Result<ApiKey, DataDirError> {
    let path = directory.join(FILE);
    let failed = |stage| move |error| DataDirError::Io { stage, path: directory.join(FILE), error };
    let key = match cluster {
        Some(cluster) => derive(cluster).ok_or(DataDirError::FounderWithoutSecret)?,
        None => random().map(|bits| ApiKey::new(NAME, bits)).map_err(|errno| DataDirError::Identity {
            path: directory.into(),
            error: IdentityError::NoEntropy(errno),
        })?,
    };
    match fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed("removing")(error)),
        _ => {}
    }
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(&path).map_err(failed("making"))?;
    writeln!(file, "{}", key.reveal()).and_then(|()| file.sync_all()).map_err(failed("writing"))?;
    Ok(key)
}

/// Reads the key, if its file exists. The file is no longer needed once the catalog has the key.
pub(super) fn read(directory: &Path) -> Option<ApiKey> {
    let file = fs::File::open(directory.join(FILE)).ok()?;
    ApiKey::parse(lockgate_wire::text::read(file, MAX_FILE_BYTES).ok()?.trim())
}
