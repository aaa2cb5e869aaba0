//! The `resume.key` file: the key that signs resume tokens, so that sessions survive a restart.

use bytes::Bytes;
use lockgate_engine::ResumeKey;
use lockgate_storage::disk::{Disk, FileOp};

use super::identity::IdentityError;
use crate::random::random;

/// The file. Like all others here, only its owner can read it.
const FILE: &str = "resume.key";

/// Reads the directory's key, or creates it. A node that cannot store the key still starts, but its clients cannot
/// resume their sessions after the next restart.
pub(super) fn read_or_create(disk: &dyn Disk) -> Result<ResumeKey, IdentityError> {
    let found = disk.read(FILE, 0, ResumeKey::BYTES + 1);
    match found.as_deref().map(<[u8; ResumeKey::BYTES]>::try_from) {
        Ok(Ok(key)) => return Ok(ResumeKey::new(key)),
        Ok(Err(_)) => tracing::warn!("{FILE} is not {} bytes long; generating a new key", ResumeKey::BYTES),
        Err(error) if error.is_missing() => {}
        Err(error) => tracing::warn!("{FILE} cannot be read; generating a new key: {error}"),
    }
    let key: [u8; ResumeKey::BYTES] = random().map_err(IdentityError::NoEntropy)?;
    let op = FileOp::Replace { path: FILE.into(), pieces: vec![Bytes::copy_from_slice(&key)] };
    if let Err(error) = op.execute(disk) {
        tracing::warn!("{FILE} cannot be saved; clients will get new sessions after a restart: {error}");
    }
    Ok(ResumeKey::new(key))
}
