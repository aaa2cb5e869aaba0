//! The text form of a cluster secret: one line with the cluster id, 32 random bytes and a checksum. Only this module
//! formats and parses it. A node credential has the same form, with another prefix and its keys in place of the random
//! bytes. During a rotation, a second line has the previous secret or credential.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;

use lockgate_engine::{ClusterSecret, NodeCredential, PeerSecret};
use lockgate_wire::{NodeId, Uid, WallMs};

use crate::random::random;

/// Makes a leaked secret recognizable.
const PREFIX: &str = "lgcluster_";
const CREDENTIAL_PREFIX: &str = "lgnode_";
const CLUSTER_BYTES: usize = 16;
const SECRET_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 4;
/// The number of hexadecimal digits after the prefix.
const DIGITS: usize = 2 * (CLUSTER_BYTES + SECRET_BYTES + CHECKSUM_BYTES);
/// Far above the size of a valid secret file, including its line ending.
const MAX_FILE_BYTES: u64 = 4096;

/// A cluster id and the proof of membership in that cluster. The secret is the same on every node; a credential is not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterKey {
    /// The cluster id, which is not confidential.
    pub cluster: Uid,
    /// The proof of membership.
    pub secret: PeerSecret,
    /// During a rotation, the one that it replaces.
    pub previous: Option<PeerSecret>,
}

/// Why a text is not a valid cluster secret. Errors never quote the text, which may still be confidential.
#[derive(Debug)]
pub enum ClusterKeyError {
    /// Its file cannot be read.
    Unreadable(io::Error),
    /// It lacks the prefix of a secret or credential.
    Other,
    /// It has too few digits, or too many.
    WrongLength {
        /// The number of digits found.
        digits: usize,
    },
    /// A digit is invalid, or the checksum does not match.
    Mistyped,
    /// It is a node credential with missing or wrong digits.
    DamagedCredential,
    /// It is the credential of another node.
    OtherNode {
        /// The credential's node.
        node: NodeId,
        /// This node.
        own: NodeId,
    },
    /// It is a node credential, and was used to issue another.
    CannotIssue,
    /// It is a node credential, and was used to start a rotation.
    CannotRotate,
    /// It has two secrets, and was used to start another rotation.
    RotationInProgress,
    /// Its lines are not the two of a rotation.
    UnrelatedLines,
}

impl ClusterKey {
    /// Generates the key of a new cluster. The error is the errno of `getrandom`.
    pub fn generate() -> Result<Self, i32> {
        Self::generate_for(Uid(random()?))
    }

    /// Generates a new secret for an existing cluster, to rotate it or replace a lost one. Data directories record only
    /// the cluster id, so they remain valid.
    pub fn generate_for(cluster: Uid) -> Result<Self, i32> {
        Ok(Self { cluster, secret: ClusterSecret(random()?).into(), previous: None })
    }

    /// Starts a rotation from `old` to this secret.
    pub fn replacing(self, old: Self) -> Result<Self, ClusterKeyError> {
        old.secret.shared().ok_or(ClusterKeyError::CannotRotate)?;
        if old.previous.is_some() { Err(ClusterKeyError::RotationInProgress) } else { self.paired_with(old) }
    }

    /// A node has one identity in a handshake, which both must prove.
    fn paired_with(self, previous: Self) -> Result<Self, ClusterKeyError> {
        let identity = |key: &Self| (key.cluster, key.secret.credential().map(|one| (one.node(), one.issued())));
        if identity(&self) != identity(&previous) {
            return Err(ClusterKeyError::UnrelatedLines);
        }
        Ok(Self { previous: Some(previous.secret), ..self })
    }

    /// Issues the credential of one node, from both secrets during a rotation.
    pub fn issue(&self, node: NodeId, now: WallMs) -> Result<Self, ClusterKeyError> {
        let issue = |secret: &PeerSecret| {
            let secret = secret.shared().ok_or(ClusterKeyError::CannotIssue)?;
            Ok(PeerSecret::Node(NodeCredential::issue(secret, self.cluster, node, now)))
        };
        Ok(Self { secret: issue(&self.secret)?, previous: self.previous.as_ref().map(issue).transpose()?, ..*self })
    }

    /// Fails if this is the credential of another node.
    pub(crate) fn for_node(self, own: NodeId) -> Result<Self, ClusterKeyError> {
        match self.secret.credential().map(NodeCredential::node) {
            Some(node) if node != own => Err(ClusterKeyError::OtherNode { node, own }),
            _ => Ok(self),
        }
    }

    /// The text form, which must be disclosed only to the cluster's nodes.
    pub fn reveal(&self) -> String {
        let lines = std::iter::once(&self.secret).chain(&self.previous).map(|secret| self.line(secret));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn line(&self, secret: &PeerSecret) -> String {
        let (prefix, secret) = match secret {
            PeerSecret::Shared(secret) => (PREFIX, secret.0.to_vec()),
            PeerSecret::Node(credential) => (CREDENTIAL_PREFIX, credential.to_bytes()),
        };
        let bytes = [&self.cluster.0[..], &secret].concat();
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{prefix}{digits}{:08x}", crc32c::crc32c(&bytes))
    }

    /// Parses the text form, ignoring surrounding whitespace.
    pub fn parse(text: &str) -> Result<Self, ClusterKeyError> {
        let mut lines = text.lines().filter(|line| !line.trim().is_empty());
        let key = Self::parse_line(lines.next().unwrap_or_default())?;
        match (lines.next(), lines.next()) {
            (None, _) => Ok(key),
            (Some(previous), None) => key.paired_with(Self::parse_line(previous)?),
            _ => Err(ClusterKeyError::UnrelatedLines),
        }
    }

    fn parse_line(text: &str) -> Result<Self, ClusterKeyError> {
        if let Some(digits) = text.trim().strip_prefix(CREDENTIAL_PREFIX) {
            let (cluster, bytes) = unpack(digits).ok_or(ClusterKeyError::DamagedCredential)?;
            let credential = NodeCredential::from_bytes(&bytes).ok_or(ClusterKeyError::DamagedCredential)?;
            return Ok(Self { cluster, secret: PeerSecret::Node(credential), previous: None });
        }
        let digits = text.trim().strip_prefix(PREFIX).ok_or(ClusterKeyError::Other)?;
        if digits.len() != DIGITS {
            return Err(ClusterKeyError::WrongLength { digits: digits.chars().count() });
        }
        let (cluster, secret) = unpack(digits).ok_or(ClusterKeyError::Mistyped)?;
        Ok(Self {
            cluster,
            secret: ClusterSecret(secret.try_into().expect("the digits were counted")).into(),
            previous: None,
        })
    }

    /// Reads and parses a secret file.
    pub fn read(file: &Path) -> Result<Self, ClusterKeyError> {
        match File::open(file).and_then(|file| lockgate_wire::text::read(file, MAX_FILE_BYTES)) {
            Ok(text) => Self::parse(&text),
            Err(error) if matches!(error.kind(), io::ErrorKind::FileTooLarge | io::ErrorKind::InvalidData) => {
                Err(ClusterKeyError::Other)
            }
            Err(error) => Err(ClusterKeyError::Unreadable(error)),
        }
    }
}

/// The cluster id and the bytes after it, if the checksum matches.
fn unpack(digits: &str) -> Option<(Uid, Vec<u8>)> {
    let bytes = decode_hex(digits)?;
    let (bytes, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    let (cluster, rest) = bytes.split_first_chunk::<CLUSTER_BYTES>()?;
    (*checksum == crc32c::crc32c(bytes).to_be_bytes()).then(|| (Uid(*cluster), rest.to_vec()))
}

/// Decodes pairs of hexadecimal digits.
pub(crate) fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16).map(|value| value as u8);
    digits.as_bytes().chunks(2).map(|pair| Some(digit(pair[0])? << 4 | digit(*pair.get(1)?)?)).collect()
}

impl fmt::Display for ClusterKeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable(error) => write!(f, "it cannot be read: {error}"),
            Self::Other => write!(
                f,
                "it does not contain a cluster secret, which starts with {PREFIX}; create one for all nodes with \
                 `lockgate cluster secret`"
            ),
            Self::WrongLength { digits } => write!(
                f,
                "the secret has {digits} digits after {PREFIX}, expected {DIGITS}; copy the whole line from another \
                 node"
            ),
            Self::Mistyped => {
                f.write_str("the secret's checksum does not match, so a digit is wrong; copy it from another node")
            }
            Self::DamagedCredential => f.write_str(
                "the node credential is incomplete or has a wrong digit; copy the whole line, or issue another with \
                 `lockgate cluster credential`",
            ),
            Self::OtherNode { node, own } => write!(
                f,
                "it contains the credential of node {node}, but node.id is {own}; correct node.id, or issue a \
                 credential with `lockgate cluster credential --node-id {own}`"
            ),
            Self::CannotIssue => f.write_str("it contains a node credential; only the cluster secret can issue one"),
            Self::CannotRotate => f.write_str("it contains a node credential; rotate the cluster secret, and issue a new credential from that"),
            Self::RotationInProgress => f.write_str(
                "it already contains two secrets; finish that rotation with `lockgate cluster secret --finish-rotation`",
            ),
            Self::UnrelatedLines => f.write_str(
                "it must have one line or, during a rotation, two that belong together; use the output of `lockgate \
                 cluster secret --rotate` or `lockgate cluster credential` unchanged",
            ),
        }
    }
}
impl std::error::Error for ClusterKeyError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> ClusterKey {
        ClusterKey {
            cluster: Uid([0xC1; 16]),
            secret: ClusterSecret(std::array::from_fn(|n| 0xA0 + n as u8)).into(),
            previous: None,
        }
    }

    #[test]
    fn generated_keys_are_distinct_and_round_trip() {
        let (one, other) = (ClusterKey::generate().unwrap(), ClusterKey::generate().unwrap());
        assert!(one.cluster != other.cluster && one.secret != other.secret);
        for key in [one, other, key()] {
            let text = key.reveal();
            assert!(!text.contains(char::is_whitespace), "the text is a single word");
            assert_eq!(ClusterKey::parse(&format!("  {text}\r\n")).unwrap(), key);
        }
    }

    #[test]
    fn a_mistyped_or_cut_secret_is_told_apart_from_something_else() {
        let text = key().reveal();
        for end in PREFIX.len()..text.len() {
            let cut = ClusterKey::parse(&text[..end]);
            assert!(
                matches!(cut, Err(ClusterKeyError::WrongLength { digits }) if digits == end - PREFIX.len()),
                "{end}"
            );
        }
        for at in PREFIX.len()..text.len() {
            for wrong in ["0", "f", "x"].into_iter().filter(|wrong| text[at..=at] != **wrong) {
                let mistyped = format!("{}{wrong}{}", &text[..at], &text[at + 1..]);
                assert!(matches!(ClusterKey::parse(&mistyped), Err(ClusterKeyError::Mistyped)), "{mistyped}");
            }
        }
        assert!(matches!(ClusterKey::parse(&format!("{text}0")), Err(ClusterKeyError::WrongLength { .. })));
        let accented = format!("{}é", &text[..text.len() - 2]);
        assert!(matches!(ClusterKey::parse(&accented), Err(ClusterKeyError::Mistyped)), "as many bytes, and no digits");
        for other in ["", "lg_admin_00", "-----BEGIN PRIVATE KEY-----", &text[1..]] {
            assert!(matches!(ClusterKey::parse(other), Err(ClusterKeyError::Other)), "{other}");
        }
    }

    #[test]
    fn debug_output_and_errors_never_contain_the_secret() {
        let text = key().reveal();
        let secret = &text[PREFIX.len() + 2 * CLUSTER_BYTES..][..2 * SECRET_BYTES];
        let output = [
            format!("{:?}", key()),
            ClusterKey::parse(&text[..text.len() - 1]).unwrap_err().to_string(),
            ClusterKey::parse(&text[1..]).unwrap_err().to_string(),
            ClusterKey::parse(&text.replace("a0", "a1")).unwrap_err().to_string(),
        ];
        for output in output {
            assert!(!output.contains(&secret[..8]) && !output.contains("160, 161"), "{output}");
        }
    }

    #[test]
    fn a_credential_is_read_back_and_contains_no_secret() {
        let credential = key().issue(NodeId(4), WallMs(7)).unwrap();
        let text = credential.reveal();
        assert_eq!(ClusterKey::parse(&format!("{text}\n")).unwrap(), credential);
        assert!(!text.contains("a0a1a2a3") && credential.secret.shared().is_none());
        assert!(format!("{credential:?}").ends_with("Node(NodeCredential(4)), previous: None }"));
        let damaged = (CREDENTIAL_PREFIX.len()..text.len()).map(|end| text[..end].to_owned());
        for damaged in damaged.chain([text.replace("00000004", "00000005")]) {
            assert!(matches!(ClusterKey::parse(&damaged), Err(ClusterKeyError::DamagedCredential)), "{damaged}");
        }
    }

    #[test]
    fn a_rotation_has_two_lines_of_one_identity() {
        let new = || ClusterKey::generate_for(key().cluster).unwrap();
        let issue = |key: ClusterKey, node, ms| key.issue(NodeId(node), WallMs(ms)).unwrap();
        let both = new().replacing(key()).unwrap();
        for both in [both.clone(), issue(both.clone(), 4, 7)] {
            assert!(both.previous.is_some());
            assert_eq!(ClusterKey::parse(&both.reveal().replace('\n', "\r\n\r\n")).unwrap(), both);
        }
        assert!(matches!(new().replacing(both.clone()), Err(ClusterKeyError::RotationInProgress)));
        assert!(matches!(new().replacing(issue(key(), 4, 7)), Err(ClusterKeyError::CannotRotate)));
        for pair in [
            [new(), both],
            [ClusterKey::generate().unwrap(), key()],
            [new(), issue(key(), 4, 7)],
            [issue(new(), 5, 7), issue(key(), 4, 7)],
            [issue(new(), 4, 8), issue(key(), 4, 7)],
        ] {
            let text = pair.map(|key| key.reveal()).join("\n");
            assert!(matches!(ClusterKey::parse(&text), Err(ClusterKeyError::UnrelatedLines)));
        }
    }

    #[test]
    fn a_missing_or_endless_file_is_rejected() {
        assert!(matches!(ClusterKey::read(Path::new("/nowhere")), Err(ClusterKeyError::Unreadable(_))));
        assert!(matches!(ClusterKey::read(Path::new("/dev/zero")), Err(ClusterKeyError::Other)));
    }
}
