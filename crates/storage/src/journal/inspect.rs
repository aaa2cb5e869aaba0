//! Lists a journal file's writes for diagnostics. It accepts any input and trusts only checksums. Only
//! [`recover`](super::recover) decides which records are valid.

use std::collections::BTreeMap;

use lockgate_wire::GroupId;

use super::format::{self, BLOCK_BYTES, FileHeader, FileHeaderFault, Name, WriteHeader};
use super::recovery::{RecordsFault, records_of};
use super::{FORMAT_VERSION, JournalIdentity, JournalKind, RecordKind, Sequence};
use crate::disk::{Disk, DiskResult};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The read size when scanning for the next write.
const SCAN_CHUNK_BYTES: usize = 256 * BLOCK_BYTES;

/// The contents of a journal file's header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileInfo {
    /// Which of a shard's journals.
    pub kind: JournalKind,
    /// The journal's owner.
    pub identity: JournalIdentity,
    /// The file's number in its journal.
    pub file_sequence: u64,
    /// The first record that may be in it.
    pub first_sequence: Sequence,
    /// The incarnation that opened it.
    pub epoch: u64,
    /// Its size at creation.
    pub file_bytes: u64,
    /// The highest record that was synced when it was opened.
    pub synced: Sequence,
    /// Files before this one were no longer needed.
    pub oldest_file: u64,
    /// It was recycled, so stale bytes may follow its last write.
    pub reused: bool,
}

/// One region of a journal file. Items are reported in offset order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item {
    /// The file's header; comes first.
    File(FileInfo),
    /// A write with a valid header.
    Write(WriteInfo),
    /// Bytes that are not part of a current write.
    Void {
        /// Where they begin.
        offset: u64,
        /// How many.
        bytes: u64,
        /// Whether all of them are zero.
        is_zero: bool,
        /// Whether they may be stale bytes of a recycled file.
        is_reused: bool,
    },
}

/// One write of a journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteInfo {
    /// Where it begins in its file.
    pub offset: u64,
    /// Its size with its padding.
    pub bytes: u64,
    /// The incarnation that wrote it.
    pub epoch: u64,
    /// Its first record; the next one if it has none.
    pub first_sequence: Sequence,
    /// How many records.
    pub count: u32,
    /// The highest record that was synced when it was written.
    pub synced: Sequence,
    /// Files before this one were no longer needed.
    pub oldest_file: u64,
    /// The last write of a graceful shutdown.
    pub is_end: bool,
    /// Its records by group and kind.
    pub records: BTreeMap<(GroupId, RecordKind), u32>,
    /// Bytes of their bodies.
    pub body_bytes: u64,
    /// Why its records, or its link to the previous write, are invalid.
    pub fault: Option<String>,
}

impl WriteInfo {
    /// The last record; the one before it if it has none.
    pub fn last_sequence(&self) -> Sequence {
        Sequence((self.first_sequence.0.saturating_add(self.count.into())).saturating_sub(1))
    }
    /// Whether it is an empty write that declares the last synced record.
    pub fn is_mark(&self) -> bool {
        self.count == 0
    }
}

/// Whether a name in a journal's directory is that of a journal file.
pub fn is_file_name(name: &str) -> bool {
    matches!(format::parse_name(name), Name::File(..))
}

/// The number in the name of a journal file.
pub fn file_number(name: &str) -> Option<u64> {
    match format::parse_name(name) {
        Name::File(number, _) => Some(number),
        Name::Free(_) | Name::Other => None,
    }
}

/// Whether a name in a journal's directory is that of a prepared file.
pub fn is_free_name(name: &str) -> bool {
    matches!(format::parse_name(name), Name::Free(_))
}

/// Reads one journal file. The inner error explains why it has no usable header, without which it cannot be parsed.
pub fn inspect(disk: &dyn Disk, path: &str, item: &mut dyn FnMut(Item)) -> DiskResult<Result<(), String>> {
    let (header, chain) = match FileHeader::decode(&disk.read(path, 0, BLOCK_BYTES)?) {
        Ok(good) => good,
        Err(FileHeaderFault::Empty) => return Ok(Err("it has no header".into())),
        Err(FileHeaderFault::Bad) => return Ok(Err("its header is damaged".into())),
        Err(FileHeaderFault::UnknownVersion(found)) => {
            return Ok(Err(format!("it has format version {found}, this release supports version {FORMAT_VERSION}")));
        }
    };
    item(Item::File(FileInfo {
        kind: header.kind,
        identity: header.identity,
        file_sequence: header.file_sequence,
        first_sequence: Sequence(header.first_sequence),
        epoch: header.epoch,
        file_bytes: header.file_bytes,
        synced: Sequence(header.synced),
        oldest_file: header.oldest_file,
        reused: header.reused,
    }));
    let salt = format::salt(&header.identity, header.kind);
    Reader { disk, path, header: &header, salt, bytes: disk.size(path)? }.writes(chain, item).map(Ok)
}

struct Reader<'a> {
    disk: &'a dyn Disk,
    path: &'a str,
    header: &'a FileHeader,
    salt: u32,
    bytes: u64,
}

impl Reader<'_> {
    fn writes(&self, mut chain: u32, item: &mut dyn FnMut(Item)) -> DiskResult<()> {
        let mut offset = BLOCK;
        while offset < self.bytes {
            let Some(header) = self.write_header(&self.disk.read(self.path, offset, BLOCK_BYTES)?, offset) else {
                let (bytes, is_zero) = self.void(offset)?;
                item(Item::Void { offset, bytes, is_zero, is_reused: self.header.reused });
                offset += bytes;
                continue;
            };
            let info;
            (info, chain) = self.write(&header, offset, chain)?;
            offset += info.bytes;
            item(Item::Write(info));
        }
        Ok(())
    }

    /// The write header at `offset`, unless it is misplaced or a stale one from before the file was recycled.
    fn write_header(&self, block: &[u8], offset: u64) -> Option<WriteHeader> {
        let header = WriteHeader::decode(block, self.salt)?;
        let ours = header.file_sequence == self.header.file_sequence && u64::from(header.block) * BLOCK == offset;
        ours.then_some(header)
    }

    fn write(&self, header: &WriteHeader, offset: u64, chain: u32) -> DiskResult<(WriteInfo, u32)> {
        let mut info = WriteInfo {
            offset,
            bytes: header.padded_bytes().max(BLOCK),
            epoch: header.epoch,
            first_sequence: Sequence(header.first_sequence),
            count: header.count,
            synced: Sequence(header.synced),
            oldest_file: header.oldest_file,
            is_end: header.is_end(),
            records: BTreeMap::new(),
            body_bytes: 0,
            fault: None,
        };
        let bytes = self.disk.read(self.path, offset, header.length as usize)?;
        // Invalid records leave the chain's value unchanged.
        let mut after = chain;
        match records_of(header, &bytes) {
            Ok((records, end)) => {
                after = end;
                for record in records {
                    *info.records.entry((record.group, record.kind)).or_default() += 1;
                    info.body_bytes += record.body.len() as u64;
                }
            }
            Err(RecordsFault::Broken(why) | RecordsFault::Contradiction(why)) => info.fault = Some(why),
        }
        if header.epoch != self.header.epoch {
            info.fault = Some(format!(
                "it belongs to incarnation {}, but its file to incarnation {}",
                header.epoch, self.header.epoch
            ));
        } else if header.chain != chain && info.fault.is_none() {
            info.fault = Some("it does not follow the preceding write".into());
        }
        Ok((info, after))
    }

    /// The distance to the next write, and whether all bytes before it are zero.
    fn void(&self, offset: u64) -> DiskResult<(u64, bool)> {
        let (mut at, mut is_zero) = (offset, true);
        while at < self.bytes {
            let chunk = self.disk.read(self.path, at, SCAN_CHUNK_BYTES)?;
            if chunk.is_empty() {
                break;
            }
            for block in chunk.chunks(BLOCK_BYTES) {
                if at > offset && self.write_header(block, at).is_some() {
                    return Ok((at - offset, is_zero));
                }
                is_zero &= block.iter().all(|byte| *byte == 0);
                at += block.len() as u64;
            }
        }
        Ok((self.bytes - offset, is_zero))
    }
}
