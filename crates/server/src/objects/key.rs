//! The backup key: its file, and the encryption of objects.
//!
//! The file has one line: a prefix, 32 random bytes and a checksum. An object is
//! `magic (4) | version (1) | key fingerprint (8) | salt (32) | ciphertext | tag (16)`. Each has its own AES-256-GCM
//! key, derived from the salt with HKDF-SHA256, so the nonce can be constant. The object's name is the associated
//! data, so an object cannot pass for another.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;

use crate::cluster_key::decode_hex;
use crate::random::random;

/// Makes a leaked key recognizable.
const PREFIX: &str = "lgbackup_";
const SECRET_BYTES: usize = 32;
const MAX_FILE_BYTES: u64 = 4096;

const MAGIC: &[u8] = b"LGOB";
const VERSION: u8 = 1;
const FINGERPRINT_AT: usize = MAGIC.len() + 1;
const FINGERPRINT_BYTES: usize = 8;
const SALT_AT: usize = FINGERPRINT_AT + FINGERPRINT_BYTES;
const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = SALT_AT + SALT_BYTES;
const TAG_BYTES: usize = 16;
/// What encryption adds to an object.
pub(super) const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;
const _: () = assert!(OVERHEAD_BYTES == lockgate_engine::object_store::SEAL_BYTES, "packs are laid out with it");
const SUBKEY_INFO: &[&[u8]] = &[b"lockgate object 1"];

/// The key of all objects. It has no `Debug`, so that it cannot be logged.
pub(crate) struct BackupKey {
    secret: [u8; SECRET_BYTES],
    fingerprint: [u8; FINGERPRINT_BYTES],
}

/// Why an object cannot be decrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Undecryptable {
    /// It is too short, or has no header of a known version.
    Header,
    /// It was encrypted with another key.
    OtherKey,
    /// It was changed, or stored under another name.
    Changed,
}

/// Durably writes a new backup key to a new file that only its owner can read.
///
/// # Errors
/// The file exists, or cannot be written.
pub fn create_backup_key(path: &Path) -> io::Result<()> {
    let secret: [u8; SECRET_BYTES] = random().map_err(io::Error::from_raw_os_error)?;
    let digits: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    let line = format!("{PREFIX}{digits}{:08x}\n", crc32c::crc32c(&secret));
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = opened.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => io::Error::new(
            error.kind(),
            "the file exists, and backups that use its key cannot be read without it; choose another file",
        ),
        _ => error,
    })?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let written = file.write_all(line.as_bytes()).and_then(|()| file.sync_all());
    written.and_then(|()| File::open(directory)?.sync_all()).inspect_err(|_| drop(fs::remove_file(path)))
}

impl BackupKey {
    pub(super) fn new(secret: [u8; SECRET_BYTES]) -> Self {
        let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), b"lockgate key fingerprint");
        let mut fingerprint = [0; FINGERPRINT_BYTES];
        fingerprint.copy_from_slice(&digest.as_ref()[..FINGERPRINT_BYTES]);
        Self { secret, fingerprint }
    }

    /// Reads a key file. Errors never quote its text.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let text = lockgate_wire::text::read(File::open(path)?, MAX_FILE_BYTES)?;
        Self::parse(&text).map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let Some(digits) = text.trim().strip_prefix(PREFIX) else {
            return Err(format!(
                "it does not contain a backup key, which starts with {PREFIX}; create one for all nodes with \
                 `lockgate backup key --file FILE`"
            ));
        };
        let bytes = decode_hex(digits).unwrap_or_default();
        match bytes.split_first_chunk::<SECRET_BYTES>() {
            Some((secret, checksum)) if checksum == crc32c::crc32c(secret).to_be_bytes().as_slice() => {
                Ok(Self::new(*secret))
            }
            _ => Err("the key is incomplete or has a wrong digit; copy the whole line from the original".into()),
        }
    }

    fn subkey(&self, salt: &[u8]) -> LessSafeKey {
        let extracted = Salt::new(HKDF_SHA256, salt).extract(&self.secret);
        let expanded = extracted.expand(SUBKEY_INFO, &AES_256_GCM).expect("HKDF yields far more than 32 bytes");
        LessSafeKey::new(UnboundKey::from(expanded))
    }

    /// Encrypts the concatenated pieces, which it copies once.
    pub(super) fn seal(&self, name: &str, pieces: Vec<Bytes>) -> io::Result<Vec<u8>> {
        let salt: [u8; SALT_BYTES] = random().map_err(io::Error::from_raw_os_error)?;
        let mut object = Vec::with_capacity(OVERHEAD_BYTES + pieces.iter().map(Bytes::len).sum::<usize>());
        object.extend_from_slice(MAGIC);
        object.push(VERSION);
        object.extend_from_slice(&self.fingerprint);
        object.extend_from_slice(&salt);
        for piece in pieces {
            object.extend_from_slice(&piece);
        }
        let (key, aad) = (self.subkey(&salt), Aad::from(name.as_bytes()));
        let tag = key.seal_in_place_separate_tag(nonce(), aad, &mut object[HEADER_BYTES..]);
        let tag = tag.map_err(|_| io::Error::other("it is too large for AES-GCM"))?;
        object.extend_from_slice(tag.as_ref());
        Ok(object)
    }

    /// Authenticates an object, and decrypts it in place.
    pub(super) fn open(&self, name: &str, mut object: Vec<u8>) -> Result<Bytes, Undecryptable> {
        if object.len() < OVERHEAD_BYTES || !object.starts_with(MAGIC) || object[MAGIC.len()] != VERSION {
            return Err(Undecryptable::Header);
        }
        let end = object.len() - TAG_BYTES;
        let is_own = object[FINGERPRINT_AT..SALT_AT] == self.fingerprint;
        let key = self.subkey(&object[SALT_AT..HEADER_BYTES]);
        // Even with another fingerprint, because a damaged fingerprint must not be reported as a wrong key.
        let is_authentic = key.open_in_place(nonce(), Aad::from(name.as_bytes()), &mut object[HEADER_BYTES..]).is_ok();
        match (is_own, is_authentic) {
            (true, true) => Ok(Bytes::from(object).slice(HEADER_BYTES..end)),
            (false, false) => Err(Undecryptable::OtherKey),
            _ => Err(Undecryptable::Changed),
        }
    }
}

/// Each subkey encrypts one object.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn sealed(key: &BackupKey) -> Vec<u8> {
        key.seal("a/1", vec![Bytes::from_static(b"plain"), Bytes::new(), Bytes::from_static(b"text")]).unwrap()
    }

    #[test]
    fn objects_round_trip_and_never_repeat() {
        let key = BackupKey::new([1; SECRET_BYTES]);
        let (one, other) = (sealed(&key), sealed(&key));
        assert_eq!(one.len(), OVERHEAD_BYTES + 9);
        assert_ne!(one[HEADER_BYTES..], other[HEADER_BYTES..]);
        assert_eq!(key.open("a/1", one), Ok(Bytes::from_static(b"plaintext")));
        assert_eq!(key.open("a/1", key.seal("a/1", Vec::new()).unwrap()), Ok(Bytes::new()));
    }

    #[test]
    fn damage_is_never_accepted_or_taken_for_another_key() {
        let key = BackupKey::new([1; SECRET_BYTES]);
        let object = sealed(&key);
        let flip = |at: usize| {
            let mut flipped = object.clone();
            flipped[at] ^= 1;
            flipped
        };
        for damaged in (0..object.len()).flat_map(|at| [flip(at), object[..at].to_vec()]) {
            assert!(matches!(key.open("a/1", damaged), Err(Undecryptable::Header | Undecryptable::Changed)));
        }
        assert_eq!(key.open("a/2", object.clone()), Err(Undecryptable::Changed));
        assert_eq!(BackupKey::new([2; SECRET_BYTES]).open("a/1", object), Err(Undecryptable::OtherKey));
    }

    #[test]
    fn a_key_file_is_private_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        create_backup_key(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let secret = BackupKey::read(&path).unwrap().secret;
        assert_eq!(create_backup_key(&path).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(BackupKey::read(&path).unwrap().secret, secret);
    }

    #[test]
    fn a_key_file_survives_editors_but_not_typos() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        create_backup_key(&path).unwrap();
        let (secret, line) = (BackupKey::read(&path).unwrap().secret, fs::read_to_string(&path).unwrap());
        let line = line.trim();
        fs::write(&path, format!("\u{feff} \r\n{line} \r\n")).unwrap();
        assert_eq!(BackupKey::read(&path).unwrap().secret, secret);
        let mistyped = format!("{}{}", &line[..line.len() - 1], if line.ends_with('0') { 1 } else { 0 });
        for wrong in ["", &line[1..], &line[..line.len() - 2], mistyped.as_str()] {
            assert!(!BackupKey::parse(wrong).err().unwrap().contains(&line[PREFIX.len()..][..8]));
        }
    }
}
