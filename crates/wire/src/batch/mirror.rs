//! Batches that are copied from another cluster's log. Their records stay as they are, compressed or not.

use bytes::{Bytes, BytesMut};

use super::header::{APPEND_TIME_BIT, CODEC_MASK};
use super::record::Reader;
use super::rewrite::seal;
use super::{BatchError, BatchHeader, Codec, HEADER_BYTES, MAX_DECOMPRESSED_BYTES, check_whole};

/// The most offsets that one append to a mirror covers.
pub const MAX_APPEND_OFFSETS: u64 = 1 << 40;

const KEPT_ATTRIBUTES: i16 = CODEC_MASK | APPEND_TIME_BIT;

/// Appends a batch to `out` without what belongs to its source: the producer, the transaction and the cleaner's flag.
/// Kafka's cleaner keeps a batch's last offset, whereas a batch here ends at its last record.
pub fn detach(batch: &Bytes, out: &mut BytesMut) -> Result<(), BatchError> {
    // A new checksum must not hide damage.
    let original = check_whole(batch)?;
    let attributes = original.attributes & KEPT_ATTRIBUTES;
    let mut header = BatchHeader { attributes, producer_id: -1, producer_epoch: -1, base_sequence: -1, ..original };
    if header.is_sparse() {
        let records = header.codec()?.decompress(batch.slice(HEADER_BYTES..), MAX_DECOMPRESSED_BYTES)?;
        header.last_offset_delta = last_offset_delta(&header, &records)?;
    }
    let (start, mut front) = (out.len(), [0; HEADER_BYTES]);
    header.write(&mut front);
    out.extend_from_slice(&front);
    out.extend_from_slice(&batch[HEADER_BYTES..]);
    if header != original {
        seal(&mut out[start..]);
    }
    Ok(())
}

/// Checks that a batch is what [`detach`] returns. Compressed records are read only while `budget` lasts.
pub fn validate(batch: &Bytes, budget: &mut usize) -> Result<BatchHeader, BatchError> {
    let header @ BatchHeader { producer_id: id, producer_epoch: epoch, base_sequence: sequence, .. } =
        check_whole(batch)?;
    if header.attributes & !KEPT_ATTRIBUTES != 0 {
        return Err(BatchError::Attributes(header.attributes));
    }
    if id != -1 {
        return Err(BatchError::Producer { id, epoch, sequence });
    }
    let mut records = batch.slice(HEADER_BYTES..);
    if header.codec()? != Codec::None {
        let limit @ 1.. = std::mem::take(budget) else { return Ok(header) };
        records = match header.codec()?.decompress(records, limit) {
            Err(BatchError::RecordsTooLarge { .. }) => return Ok(header),
            decompressed => decompressed?,
        };
        *budget = limit.saturating_sub(records.len());
    }
    if last_offset_delta(&header, &records)? != header.last_offset_delta {
        return Err(BatchError::Count { count: header.count, last_offset_delta: header.last_offset_delta });
    }
    Ok(header)
}

fn last_offset_delta(header: &BatchHeader, records: &[u8]) -> Result<i32, BatchError> {
    let (mut reader, mut last) = (Reader::of(header, records), 0);
    for index in 0..header.count as u32 {
        last = reader.record(index)?.to_ref(header).index;
    }
    reader.finish().map(|()| last as i32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProducerId;
    use crate::batch::{BatchBuilder, Producer, Record};

    /// Two records of a transaction, as Kafka's cleaner leaves them of five.
    fn cleaned(codec: Codec) -> Bytes {
        let mut builder = BatchBuilder::new(codec);
        for _ in 0..2 {
            builder.push(&Record { value: Some(vec![0xff; 300].into()), ..Record::default() }).unwrap();
        }
        let mut batch = builder.build(Some(Producer { id: ProducerId(9), epoch: 1, base_sequence: 3 })).to_vec();
        let header = BatchHeader::parse(&batch).unwrap();
        BatchHeader { attributes: header.attributes | 0x50, last_offset_delta: 4, ..header }
            .write(batch.first_chunk_mut().unwrap());
        seal(&mut batch);
        batch.into()
    }

    #[test]
    fn detaching_keeps_the_bytes_of_the_records() {
        for codec in Codec::ALL {
            let (batch, mut out, mut budget) = (cleaned(codec), BytesMut::new(), 1 << 20);
            assert!(validate(&batch, &mut budget).is_err());
            detach(&batch, &mut out).unwrap();
            assert_eq!(out[HEADER_BYTES..], batch[HEADER_BYTES..]);
            let header = validate(&out.freeze(), &mut budget).unwrap();
            assert_eq!((header.last_offset_delta, header.producer(), header.is_transactional()), (1, None, false));
        }
    }

    #[test]
    fn detaching_rejects_damage() {
        let mut batch = cleaned(Codec::None).to_vec();
        batch[100] ^= 1;
        assert!(matches!(detach(&batch.into(), &mut BytesMut::new()), Err(BatchError::Checksum { .. })));
    }
}
