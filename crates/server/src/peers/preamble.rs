//! The first eight bytes of a peer connection, sent by the dialling side: a six-byte magic, and the target shard's
//! number in little endian.

use lockgate_wire::ShardId;

pub(super) const BYTES: usize = 8;
/// Read as a frame length, this exceeds every limit, so a client port rejects it at once and names the correct port.
const MAGIC: [u8; 6] = *b"lgpeer";

pub(super) fn of(shard: ShardId) -> [u8; BYTES] {
    let [a, b, c, d, e, f] = MAGIC;
    let [low, high] = shard.0.to_le_bytes();
    [a, b, c, d, e, f, low, high]
}

/// The target shard; `None` if the magic does not match.
pub(super) fn read(bytes: [u8; BYTES]) -> Option<ShardId> {
    let [magic @ .., low, high] = bytes;
    (magic == MAGIC).then(|| ShardId(u16::from_le_bytes([low, high])))
}

#[cfg(test)]
mod tests {
    use lockgate_wire::Frame;
    use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;

    use super::*;

    #[test]
    fn the_preamble_round_trips_and_is_not_a_valid_frame() {
        assert_eq!(of(ShardId(0x0102)), *b"lgpeer\x02\x01");
        for shard in [0, 1, 255, 256, u16::MAX].map(ShardId) {
            assert_eq!(read(of(shard)), Some(shard));
        }
        for at in 0..MAGIC.len() {
            let mut bytes = of(ShardId(1));
            bytes[at] ^= 1;
            assert_eq!(read(bytes), None);
        }
        assert!(u32::from_le_bytes(*MAGIC.first_chunk().unwrap()) > HARD_MAX_FRAME_BYTES);
        let refusal = Frame::missing(&of(ShardId(1)), HARD_MAX_FRAME_BYTES).unwrap_err().to_string();
        assert!(refusal.contains("cluster.nodes must use the port of peer.listen"), "{refusal}");
    }
}
