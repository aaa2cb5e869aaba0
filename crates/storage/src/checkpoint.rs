//! Checkpoints: a replica's state machines at one log index, in a file `state.<index, 20 digits>` beside the segments.
//!
//! Owns the format, the choice of the newest valid file, and the removal of obsolete ones. The state machines define
//! the chunks' content.
//!
//! ```text
//! header, 64 bytes:   magic "LGCHKPT", version u8 | group u64 | replica u64 | index u64 | term u64 | next offset u64
//!                     | chunks u32 | content bytes u64 | CRC u32
//! each chunk:         length u32 | CRC u32 | content
//! end, 12 bytes:      magic "LGE\x01" | chunks u32 | CRC u32
//! ```
//! Little endian. Each CRC-32C continues from the previous one and covers all other bytes of its part, so a chunk is
//! valid only at its position in its own checkpoint.

use bytes::{BufMut, Bytes, BytesMut};
use lockgate_wire::{GroupId, LogIndex, Offset, ReplicaId, Term};

pub use self::writer::{Progress, Writer};
use crate::disk::{Disk, DiskResult, FileOp, Path};
use crate::field::{get_u32, get_u64};

#[cfg(test)]
mod tests;
mod writer;

/// The largest chunk, which is the unit of encoding between other work.
pub const MAX_CHUNK_BYTES: usize = 64 * 1024;
/// How many checkpoints are kept: the newest, and the one to fall back on if it turns out to be bad.
pub const KEPT: usize = 2;

const MAGIC: [u8; 7] = *b"LGCHKPT";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 64;
const CHUNK_HEADER_BYTES: usize = 8;
const END_MAGIC: [u8; 4] = *b"LGE\x01";
const END_BYTES: usize = 12;
const NAME_PREFIX: &str = "state.";
/// How much of a file is read at once.
const READ_BYTES: usize = 2 << 20;

/// The replica and log position that a checkpoint belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointHeader {
    /// The Raft group.
    pub group: GroupId,
    /// The replica that wrote it.
    pub replica: ReplicaId,
    /// Index of the last applied entry.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
    /// The offset of the next record.
    pub next_offset: Offset,
}

/// The result of [`load_newest`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Loaded<S = Vec<Bytes>> {
    /// The newest valid checkpoint, with its content.
    pub checkpoint: Option<(CheckpointHeader, S)>,
    /// Newer, invalid checkpoints: file name and defect. They are left in place.
    pub rejected: Vec<(String, String)>,
    /// The indices of the checkpoint and of older files, ascending: the input to [`obsolete`].
    pub indices: Vec<LogIndex>,
}

/// The path of the checkpoint at an index.
pub fn path(directory: &str, index: LogIndex) -> Path {
    format!("{directory}/{NAME_PREFIX}{index:020}").into()
}

/// The file's bytes, as pieces for a [`FileOp::Replace`]; the chunks are not copied.
///
/// # Panics
/// If a chunk is larger than [`MAX_CHUNK_BYTES`] or there are more than `u32::MAX`.
pub fn encode(header: &CheckpointHeader, chunks: &[Bytes]) -> Vec<Bytes> {
    let mut size = Size::default();
    chunks.iter().for_each(|chunk| size.add(chunk.len()));
    let mut encoder = Encoder::new(header, size);
    chunks.iter().for_each(|chunk| encoder.add(chunk.clone()));
    encoder.end();
    encoder.pieces
}

/// The size of a checkpoint's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Size {
    chunks: u32,
    bytes: u64,
}

impl Size {
    fn add(&mut self, length: usize) {
        assert!(length <= MAX_CHUNK_BYTES, "a chunk of {length} bytes, the limit is {MAX_CHUNK_BYTES}");
        self.chunks = self.chunks.checked_add(1).expect("a checkpoint has at most u32::MAX chunks");
        self.bytes += length as u64;
    }
}

/// Frames chunks as the pieces of a file.
struct Encoder {
    added: Size,
    crc: u32,
    fixed: BytesMut,
    pieces: Vec<Bytes>,
}

impl Encoder {
    /// Starts with the header.
    fn new(header: &CheckpointHeader, size: Size) -> Self {
        let mut fixed = BytesMut::with_capacity(HEADER_BYTES + size.chunks as usize * CHUNK_HEADER_BYTES + END_BYTES);
        fixed.put_slice(&MAGIC);
        fixed.put_u8(VERSION);
        fixed.put_u64_le(header.group.0);
        fixed.put_u64_le(header.replica.0);
        fixed.put_u64_le(header.index.0);
        fixed.put_u64_le(header.term.0);
        fixed.put_u64_le(header.next_offset.0);
        fixed.put_u32_le(size.chunks);
        fixed.put_u64_le(size.bytes);
        let crc = crc32c::crc32c(&fixed);
        fixed.put_u32_le(crc);
        Self { added: Size::default(), crc, pieces: vec![fixed.split().freeze()], fixed }
    }

    fn add(&mut self, chunk: Bytes) {
        self.added.add(chunk.len());
        self.fixed.put_u32_le(chunk.len() as u32);
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, &self.fixed), &chunk);
        self.fixed.put_u32_le(self.crc);
        self.pieces.extend([self.fixed.split().freeze(), chunk]);
    }

    fn end(&mut self) {
        self.fixed.put_slice(&END_MAGIC);
        self.fixed.put_u32_le(self.added.chunks);
        let crc = crc32c::crc32c_append(self.crc, &self.fixed);
        self.fixed.put_u32_le(crc);
        self.pieces.push(self.fixed.split().freeze());
    }
}

/// Decodes a checkpoint; its chunks are slices of `bytes`. The error is a human-readable reason.
pub fn decode(bytes: Bytes) -> Result<(CheckpointHeader, Vec<Bytes>), String> {
    fold(Input { file: None, offset: 0, size: bytes.len() as u64, buffer: bytes }, |_| Vec::new(), Vec::push)
}

/// Passes on each chunk once its checksum is verified.
fn fold<S>(
    mut input: Input<'_>,
    start: impl FnOnce(&CheckpointHeader) -> S,
    mut add: impl FnMut(&mut S, Bytes),
) -> Result<(CheckpointHeader, S), String> {
    let (header, count, content, mut crc) = decode_header(&input.take(HEADER_BYTES, "its header")?)?;
    if u64::from(count) * CHUNK_HEADER_BYTES as u64 > input.left() {
        return Err(format!("it is truncated: {count} chunks do not fit into {} bytes", input.left()));
    }
    let (mut state, mut total) = (start(&header), 0);
    for number in 0..count {
        let head = input.take(CHUNK_HEADER_BYTES, "a chunk")?;
        let len = get_u32(&head, 0) as usize;
        if len > MAX_CHUNK_BYTES {
            return Err(format!("chunk {number} states {len} bytes, the limit is {MAX_CHUNK_BYTES}"));
        }
        let chunk = input.take(len, "a chunk")?;
        crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, &head[..4]), &chunk);
        if get_u32(&head, 4) != crc {
            return Err(format!("the checksum of chunk {number} of {count} does not match"));
        }
        total += len as u64;
        add(&mut state, chunk);
    }
    let end = input.take(END_BYTES, "its end record")?;
    if end[..4] != END_MAGIC || get_u32(&end, 4) != count || get_u32(&end, 8) != crc32c::crc32c_append(crc, &end[..8]) {
        return Err("its end record does not match".to_owned());
    }
    let trailing = input.left();
    if total != content || trailing > 0 {
        return Err(format!("it has {total} bytes of content and {trailing} trailing bytes, expected {content} and 0"));
    }
    Ok((header, state))
}

/// The header, the number of chunks, the bytes of their content, the header's checksum.
fn decode_header(bytes: &Bytes) -> Result<(CheckpointHeader, u32, u64, u32), String> {
    if bytes[..7] != MAGIC {
        return Err("it is not a checkpoint: wrong magic bytes".to_owned());
    }
    let crc = get_u32(bytes, HEADER_BYTES - 4);
    if crc32c::crc32c(&bytes[..HEADER_BYTES - 4]) != crc {
        return Err("the checksum of its header does not match".to_owned());
    }
    if bytes[7] != VERSION {
        return Err(format!("it has format version {}, this release supports {VERSION}", bytes[7]));
    }
    let header = CheckpointHeader {
        group: GroupId(get_u64(bytes, 8)),
        replica: ReplicaId(get_u64(bytes, 16)),
        index: LogIndex(get_u64(bytes, 24)),
        term: Term(get_u64(bytes, 32)),
        next_offset: Offset(get_u64(bytes, 40)),
    };
    Ok((header, get_u32(bytes, 48), get_u64(bytes, 52), crc))
}

/// A checkpoint's bytes, in memory or in a file.
struct Input<'a> {
    file: Option<(&'a dyn Disk, Path)>,
    size: u64,
    /// Where the buffer starts.
    offset: u64,
    buffer: Bytes,
}

impl Input<'_> {
    fn left(&self) -> u64 {
        self.size - self.offset
    }

    fn take(&mut self, len: usize, what: &str) -> Result<Bytes, String> {
        if let Some((disk, path)) = self.file.as_ref().filter(|_| self.buffer.len() < len) {
            let bytes = self.left().min(READ_BYTES as u64) as usize;
            self.buffer = disk.read(path, self.offset, bytes).map_err(|error| error.to_string())?;
        }
        if self.buffer.len() < len {
            return Err(format!("it is truncated: {what} needs {len} bytes, {} remain", self.buffer.len()));
        }
        self.offset += len as u64;
        Ok(self.buffer.split_to(len))
    }
}

/// The header of a directory's newest checkpoint file, whose content may be invalid.
pub fn peek_newest(disk: &dyn Disk, directory: &str) -> Option<CheckpointHeader> {
    let index = disk.list(directory).ok()?.iter().filter_map(|entry| index_of(&entry.name)).max()?;
    let bytes = disk.read(&path(directory, index), 0, HEADER_BYTES).ok().filter(|bytes| bytes.len() == HEADER_BYTES)?;
    decode_header(&bytes).ok().map(|(header, ..)| header)
}

/// Loads the newest valid checkpoint of a directory, and removes the leftovers of interrupted writes. A missing
/// directory holds none.
pub fn load_newest(disk: &dyn Disk, directory: &str) -> DiskResult<Loaded> {
    fold_newest(disk, directory, |_| Vec::new(), Vec::push)
}

/// Like [`load_newest`], without keeping the content or removing anything: another shard may be writing there.
pub fn verify_newest(disk: &dyn Disk, directory: &str) -> DiskResult<Loaded<()>> {
    read_newest(disk, directory, |_| (), |(), _| ()).map(|(loaded, _)| loaded)
}

/// Like [`load_newest`], but adds each chunk to a state as it is read. The state of an invalid file is dropped.
pub fn fold_newest<S>(
    disk: &dyn Disk,
    directory: &str,
    start: impl FnMut(&CheckpointHeader) -> S,
    add: impl FnMut(&mut S, Bytes),
) -> DiskResult<Loaded<S>> {
    let (loaded, paths) = read_newest(disk, directory, start, add)?;
    if !paths.is_empty() {
        FileOp::Remove { paths }.execute(disk)?;
    }
    Ok(loaded)
}

/// Also returns the files of unfinished writes.
fn read_newest<S>(
    disk: &dyn Disk,
    directory: &str,
    mut start: impl FnMut(&CheckpointHeader) -> S,
    mut add: impl FnMut(&mut S, Bytes),
) -> DiskResult<(Loaded<S>, Vec<Path>)> {
    let mut loaded = Loaded { checkpoint: None, rejected: Vec::new(), indices: Vec::new() };
    let entries = match disk.list(directory) {
        Err(error) if error.is_missing() => return Ok((loaded, Vec::new())),
        entries => entries?,
    };
    let mut unfinished = Vec::new();
    let mut files = Vec::new();
    for entry in entries.into_iter().filter(|entry| !entry.is_directory) {
        if entry.name.strip_suffix(".new").is_some_and(|name| index_of(name).is_some()) {
            unfinished.push(format!("{directory}/{}", entry.name).into());
        } else if let Some(index) = index_of(&entry.name) {
            files.push((index, entry));
        }
    }
    files.sort();
    while let Some((index, entry)) = files.last() {
        let file = Some((disk, path(directory, *index)));
        let input = Input { file, size: entry.bytes, offset: 0, buffer: Bytes::new() };
        let checkpoint = fold(input, &mut start, &mut add).and_then(|(header, state)| {
            let named = header.index == *index;
            named.then_some((header, state)).ok_or_else(|| format!("it is the checkpoint of index {}", header.index))
        });
        match checkpoint {
            Ok(checkpoint) => {
                loaded.checkpoint = Some(checkpoint);
                break;
            }
            Err(why) => loaded.rejected.push((entry.name.clone(), why)),
        }
        files.pop();
    }
    loaded.indices = files.into_iter().map(|(index, _)| index).collect();
    Ok((loaded, unfinished))
}

/// Whether a name in a partition's directory is that of a checkpoint.
pub fn is_name(name: &str) -> bool {
    index_of(name).is_some()
}

fn index_of(name: &str) -> Option<LogIndex> {
    let digits = name.strip_prefix(NAME_PREFIX)?;
    let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok().map(LogIndex)).flatten()
}

/// Plans to remove all but the newest [`KEPT`] of the checkpoints with these indices, in ascending order; `None` when
/// there are no more than that. Oldest first, so that a crash between removals leaves the newest.
pub fn obsolete(directory: &str, indices: &[LogIndex]) -> Option<FileOp> {
    debug_assert!(indices.is_sorted(), "indices ascend");
    let old = &indices[..indices.len().saturating_sub(KEPT)];
    (!old.is_empty()).then(|| FileOp::Remove { paths: old.iter().map(|index| path(directory, *index)).collect() })
}
