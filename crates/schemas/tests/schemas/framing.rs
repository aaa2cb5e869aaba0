//! Recognizing the wire format, and JSON Schema, which needs nothing else.

use bytes::Bytes;
use lockgate_schemas::{DecodeError, Framed, Part, SchemaId};
use lockgate_wire::batch::RecordHeader;

use crate::json;
use crate::mock::Mock;

#[test]
fn only_a_prefix_with_a_positive_id_names_a_schema() {
    let id = |bytes: &[u8]| Framed::find(Part::Key, Some(&Bytes::copy_from_slice(bytes)), &[]).map(|framed| framed.id);
    assert_eq!(id(&[0, 0, 0, 1, 2]), Some(SchemaId::Number(258)));
    for other in [&b""[..], b"plain text", &[0, 0, 0, 1], &42u64.to_be_bytes(), &[0, 0x80, 0, 0, 1], &[1; 20]] {
        assert_eq!(id(other), None, "{other:?}");
    }
}

#[test]
fn a_header_names_the_schema_of_its_own_part() {
    let headers = [RecordHeader { name: "__value_schema_id".into(), value: Some(Bytes::from_static(&[1; 17])) }];
    let bytes = Bytes::from_static(&[0, 0, 0, 0, 7]);
    let id = |part, bytes| Framed::find(part, bytes, &headers).map(|framed| framed.id.to_string());
    assert_eq!(id(Part::Value, Some(&bytes)).unwrap(), "01010101-0101-0101-0101-010101010101");
    assert_eq!(id(Part::Key, Some(&bytes)).unwrap(), "7");
    assert_eq!(id(Part::Value, None), None);
}

#[tokio::test]
async fn json_becomes_one_line_and_keeps_its_numbers() {
    let mock = Mock::start();
    mock.schema(1, "JSON", "{}", &["never fetched"]);
    let mut decoder = mock.decoder();
    let text = json(&mut decoder, 1, b"{\r\n  \"z\": 1.10,\n  \"a\": \" \\n \"\n}\n").await;
    assert_eq!(text.unwrap(), r#"{"z": 1.10,"a": " \n "}"#);
    for invalid in [&br#"{"a":1},"injected":2"#[..], b"\"\xff\"", b"", &[b'['; 1 << 20]] {
        assert!(matches!(json(&mut decoder, 1, invalid).await, Err(DecodeError::Mismatch(_))));
    }
}
