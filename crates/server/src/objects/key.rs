//! The backup keys: their file, and the encryption of objects.
//!
//! Each line of the file is a key: a prefix, 32 random bytes and a checksum. The first one encrypts, and all decrypt,
//! so a key can be given to every node before any node writes with it. An object is
//! `magic (4) | version (1) | key fingerprint (8) | salt (32) | ciphertext | tag (16)`. Each has its own AES-256-GCM
//! key, derived from the salt with HKDF-SHA256, so the nonce can be constant. The object's name is the associated
//! data, so an object cannot pass for another.

use std::fmt;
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
/// Enough for several hundred keys.
const MAX_FILE_BYTES: u64 = 64 * 1024;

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

/// The contents of a node's key file. It has no `Debug`, so that it cannot be logged.
pub(crate) struct BackupKey {
    /// Encrypts new objects.
    current: Key,
    /// These only decrypt.
    others: Vec<Key>,
}

/// One line of the file.
struct Key {
    secret: [u8; SECRET_BYTES],
    fingerprint: Fingerprint,
}

/// Identifies a key in objects and messages, and reveals nothing about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fingerprint(u64);

/// Why an object cannot be decrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Undecryptable {
    /// It is too short, or has no header of a known version.
    Header,
    /// It was encrypted with this key, which the node lacks.
    OtherKey(Fingerprint),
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

impl Fingerprint {
    /// `bytes` has at least [`FINGERPRINT_BYTES`].
    fn from_prefix(bytes: &[u8]) -> Self {
        Self(u64::from_be_bytes(*bytes.first_chunk().expect("a digest and a checked header are long enough")))
    }

    /// The number of bytes that differ.
    fn distance(self, other: Self) -> usize {
        (self.0 ^ other.0).to_be_bytes().into_iter().filter(|byte| *byte != 0).count()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Key {
    fn new(secret: [u8; SECRET_BYTES]) -> Self {
        let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), b"lockgate key fingerprint");
        Self { secret, fingerprint: Fingerprint::from_prefix(digest.as_ref()) }
    }

    /// `number` counts the file's lines from 1.
    fn parse(line: &str, number: usize) -> Result<Self, String> {
        let Some(digits) = line.strip_prefix(PREFIX) else {
            return Err(no_key_in(&format!("line {number}")));
        };
        let bytes = decode_hex(digits).unwrap_or_default();
        match bytes.split_first_chunk::<SECRET_BYTES>() {
            Some((secret, checksum)) if checksum == crc32c::crc32c(secret).to_be_bytes().as_slice() => {
                Ok(Self::new(*secret))
            }
            _ => Err(format!(
                "the key in line {number} is incomplete or has a wrong digit; copy the whole line from the original"
            )),
        }
    }

    fn subkey(&self, salt: &[u8]) -> LessSafeKey {
        let extracted = Salt::new(HKDF_SHA256, salt).extract(&self.secret);
        let expanded = extracted.expand(SUBKEY_INFO, &AES_256_GCM).expect("HKDF yields far more than 32 bytes");
        LessSafeKey::new(UnboundKey::from(expanded))
    }
}

fn no_key_in(place: &str) -> String {
    format!(
        "{place} does not contain a backup key, which starts with {PREFIX}; create one for all nodes with `lockgate \
         backup key --file FILE`"
    )
}

impl BackupKey {
    #[cfg(test)]
    pub(super) fn new(secret: [u8; SECRET_BYTES]) -> Self {
        Self { current: Key::new(secret), others: Vec::new() }
    }

    /// Reads a key file. Errors never quote its text.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let text = lockgate_wire::text::read(File::open(path)?, MAX_FILE_BYTES)?;
        Self::parse(&text).map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))
    }

    fn parse(text: &str) -> Result<Self, String> {
        // Each of several concatenated files may start with a byte order mark.
        let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim()).enumerate();
        let mut keys = lines.filter(|(_, line)| !line.is_empty()).map(|(at, line)| Key::parse(line, at + 1));
        let current = keys.next().unwrap_or_else(|| Err(no_key_in("it")))?;
        Ok(Self { current, others: keys.collect::<Result<_, _>>()? })
    }

    /// The fingerprints in the order of the file, for messages.
    pub(super) fn fingerprints(&self) -> String {
        self.others
            .iter()
            .fold(self.current.fingerprint.to_string(), |text, key| format!("{text}, {}", key.fingerprint))
    }

    /// Encrypts the concatenated pieces, which it copies once.
    pub(super) fn seal(&self, name: &str, pieces: Vec<Bytes>) -> io::Result<Vec<u8>> {
        let salt: [u8; SALT_BYTES] = random().map_err(io::Error::from_raw_os_error)?;
        let mut object = Vec::with_capacity(OVERHEAD_BYTES + pieces.iter().map(Bytes::len).sum::<usize>());
        object.extend_from_slice(MAGIC);
        object.push(VERSION);
        object.extend_from_slice(&self.current.fingerprint.0.to_be_bytes());
        object.extend_from_slice(&salt);
        for piece in pieces {
            object.extend_from_slice(&piece);
        }
        let (key, aad) = (self.current.subkey(&salt), Aad::from(name.as_bytes()));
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
        let fingerprint = Fingerprint::from_prefix(&object[FINGERPRINT_AT..]);
        // A damaged fingerprint must not be reported as a missing key, so the nearest key is tried even without a match.
        // Only one can be tried, since a failed attempt overwrites the object.
        let all = self.others.iter().chain([&self.current]);
        let nearest = all.min_by_key(|key| key.fingerprint.distance(fingerprint)).unwrap_or(&self.current);
        let is_own = nearest.fingerprint == fingerprint;
        let key = nearest.subkey(&object[SALT_AT..HEADER_BYTES]);
        let is_authentic = key.open_in_place(nonce(), Aad::from(name.as_bytes()), &mut object[HEADER_BYTES..]).is_ok();
        match (is_own, is_authentic) {
            (true, true) => Ok(Bytes::from(object).slice(HEADER_BYTES..end)),
            (false, false) => Err(Undecryptable::OtherKey(fingerprint)),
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

    fn with_keys(current: u8, others: &[u8]) -> BackupKey {
        let key = |byte: &u8| Key::new([*byte; SECRET_BYTES]);
        BackupKey { current: key(&current), others: others.iter().map(key).collect() }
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
        let old = BackupKey::new([1; SECRET_BYTES]);
        let object = sealed(&old);
        let key = with_keys(2, &[1, 3]);
        let flip = |at: usize| {
            let mut flipped = object.clone();
            flipped[at] ^= 1;
            flipped
        };
        for damaged in (0..object.len()).flat_map(|at| [flip(at), object[..at].to_vec()]) {
            assert!(matches!(key.open("a/1", damaged), Err(Undecryptable::Header | Undecryptable::Changed)));
        }
        assert_eq!(key.open("a/2", object.clone()), Err(Undecryptable::Changed));
        assert_eq!(with_keys(2, &[3]).open("a/1", object), Err(Undecryptable::OtherKey(old.current.fingerprint)));
    }

    #[test]
    fn the_first_key_writes_and_all_read() {
        let plain = Ok(Bytes::from_static(b"plaintext"));
        let [old, staged, rotated, new] =
            [with_keys(1, &[]), with_keys(1, &[2]), with_keys(2, &[1]), with_keys(2, &[])];
        // During a rolling restart, nodes of neighboring steps read each other's objects.
        for (writer, reader) in [(&staged, &old), (&rotated, &staged), (&old, &rotated), (&rotated, &new)] {
            assert_eq!(reader.open("a/1", sealed(writer)), plain);
        }
    }

    #[test]
    fn key_files_can_be_concatenated() {
        let directory = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| {
            let path = directory.path().join(name);
            create_backup_key(&path).unwrap();
            fs::read_to_string(path).unwrap()
        });
        let fingerprints = |text: &str| BackupKey::parse(text).map(|key| key.fingerprints());
        let expected = format!("{}, {}", fingerprints(&one).unwrap(), fingerprints(&other).unwrap());
        assert_eq!(fingerprints(&format!("{one}\r\n\u{feff}{other}")), Ok(expected));
        let error = fingerprints(&format!("{one}{}", &other[..other.len() - 3])).unwrap_err();
        assert!(error.contains("line 2 is incomplete"), "{error}");
    }

    #[test]
    fn a_key_file_is_private_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        create_backup_key(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let secret = BackupKey::read(&path).unwrap().current.secret;
        assert_eq!(create_backup_key(&path).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(BackupKey::read(&path).unwrap().current.secret, secret);
    }

    #[test]
    fn a_key_file_survives_editors_but_not_typos() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        create_backup_key(&path).unwrap();
        let (secret, line) = (BackupKey::read(&path).unwrap().current.secret, fs::read_to_string(&path).unwrap());
        let line = line.trim();
        fs::write(&path, format!("\u{feff} \r\n{line} \r\n")).unwrap();
        assert_eq!(BackupKey::read(&path).unwrap().current.secret, secret);
        let mistyped = format!("{}{}", &line[..line.len() - 1], if line.ends_with('0') { 1 } else { 0 });
        for wrong in ["", &line[1..], &line[..line.len() - 2], mistyped.as_str()] {
            assert!(!BackupKey::parse(wrong).err().unwrap().contains(&line[PREFIX.len()..][..8]));
        }
    }
}
