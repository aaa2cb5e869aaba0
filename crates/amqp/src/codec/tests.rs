use bytes::{BufMut, Bytes, BytesMut};

use super::*;

fn decode(bytes: &[u8]) -> Result<Option<(u16, Frame)>, DecodeError> {
    Frame::decode(&mut BytesMut::from(bytes), FRAME_MAX)
}

fn table(bytes: &'static [u8]) -> Result<Table, DecodeError> {
    Table::decode(Bytes::from_static(bytes))
}

#[test]
fn packs_consecutive_flags_into_one_byte() {
    let arguments = TableBuilder::default().flag("a", true).build();
    let method = QueueDeclare { queue: "q".into(), durable: true, auto_delete: true, arguments, ..Default::default() };
    let mut bytes = BytesMut::new();
    put_method(&mut bytes, 7, method.clone());
    assert_eq!(&bytes[..], b"\x01\0\x07\0\0\0\x11\0\x32\0\x0a\0\0\x01q\x0a\0\0\0\x04\x01at\x01\xce");
    assert_eq!(decode(&bytes), Ok(Some((7, Frame::Method(method.into())))));
    assert!((0..bytes.len()).all(|length| decode(&bytes[..length]) == Ok(None)));
}

#[test]
fn splits_a_body_at_frame_max() {
    let mut bytes = BytesMut::new();
    put_content(&mut bytes, 1, FRAME_MIN, &[0, 0], &[9; FRAME_MIN]);
    let frames: Vec<_> = std::iter::from_fn(|| Frame::decode(&mut bytes, FRAME_MIN).unwrap()).collect();
    let header = Frame::Header { body_bytes: FRAME_MIN as u64, properties: Bytes::from_static(&[0, 0]) };
    let part = |length: usize| (1, Frame::Body(vec![9; length].into()));
    assert_eq!(frames, [(1, header), part(FRAME_MIN - 8), part(8)]);
}

#[test]
fn rejects_malformed_frames() {
    let cases: [(&[u8], DecodeError); 7] = [
        (b"\x09\0\0\0\0\0\0", DecodeError::FrameType(9)),
        (b"\x08\0\0\0\0\0\0x", DecodeError::FrameEnd(b'x')),
        (b"\x03\0\x01\x01\0\0\0", DecodeError::FrameTooLarge { bytes: 1 << 24, limit: FRAME_MAX }),
        (b"\x01\0\x01\0\0\0\x04\0\x3c\0\x01\xce", DecodeError::UnknownMethod(60, 1)),
        (b"\x01\0\x01\0\0\0\x04\0\x3c\0\x50\xce", DecodeError::Truncated),
        (b"\x01\0\x01\0\0\0\x05\0\x5a\0\x0a\0\xce", DecodeError::TrailingBytes(1)),
        (b"\x02\0\x01\0\0\0\x0c\0\x32\0\0\0\0\0\0\0\0\0\0\xce", DecodeError::ContentClass(50)),
    ];
    for (bytes, error) in cases {
        assert_eq!(decode(bytes), Err(error));
    }
}

#[test]
fn reads_integers_of_every_width() {
    let table =
        table(b"\0b\xff\0B\xff\0s\xff\xfe\0u\xff\xfe\0I\xff\xff\xff\xfd\0i\0\0\x01\0\0l\0\0\0\0\0\0\0\x07\0V").unwrap();
    let numbers: Vec<_> = table.entries().map(|(_, value)| value.as_integer()).collect();
    assert_eq!(numbers, [Some(-1), Some(255), Some(-2), Some(65_534), Some(-3), Some(256), Some(7), None]);
}

#[test]
fn rejects_malformed_tables() {
    assert_eq!(table(b"\x01aZ"), Err(DecodeError::ValueType(b'Z')));
    assert_eq!(table(b"\x01aS\xff\xff\xff\xff"), Err(DecodeError::Truncated));
    assert_eq!(table(b"\x01aA\0\0\0\x01I"), Err(DecodeError::Truncated));
    let nested = |depth: usize| {
        let table = (1..depth).fold(Table::default(), |inner, _| TableBuilder::default().table("t", &inner).build());
        Table::decode(table.as_bytes().clone()).err()
    };
    assert_eq!([MAX_TABLE_DEPTH, MAX_TABLE_DEPTH + 1].map(nested), [None, Some(DecodeError::TooDeep)]);
}

#[test]
fn properties_keep_their_order_and_any_bytes() {
    let correlation_id = Some(ShortStr::from(Bytes::from_static(b"\xff")));
    let properties =
        Properties { delivery_mode: Some(2), correlation_id, app_id: Some("a".into()), ..Default::default() };
    let encoded = properties.encode();
    assert_eq!(&encoded[..], b"\x14\x08\x02\x01\xff\x01a");
    assert_eq!(Properties::decode(encoded.clone()), Ok(properties));
    let mut longer = BytesMut::from(&encoded[..]);
    longer.put_u8(0);
    assert_eq!(Properties::decode(longer.freeze()), Err(DecodeError::TrailingBytes(1)));
}

#[test]
fn cuts_a_long_text_between_characters() {
    assert_eq!(ShortStr::from("é".repeat(200).as_str()).text(), "é".repeat(127));
}
