//! HTTP on a port for clients: a request is waited for up to a bound, and its answer is well formed whatever it asks.

use lockgate_server::decoders::http;

/// The most that a request may have before it gets an answer in any case.
const MAX_HEAD_BYTES: usize = 8 * 1024;

pub(crate) fn run(bytes: &[u8]) {
    let origins = ["https://shop.example".to_owned()];
    let whole = http(bytes, &origins);
    assert!(whole.is_some() || bytes.len() < MAX_HEAD_BYTES, "it is waited for without an end");
    let Some((answer, taken)) = whole else { return };
    let answer = String::from_utf8(answer.to_vec()).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 ") && head.lines().skip(1).all(|line| line.contains(": ")), "{head}");
    match taken {
        Some(taken) => {
            assert!(head.starts_with("HTTP/1.1 101 ") && body.is_empty(), "{answer}");
            assert!(bytes[..taken].ends_with(b"\n"), "the WebSocket begins behind the request");
            // What follows makes no difference, and nothing is answered before the end.
            assert_eq!(http(&bytes[..taken], &origins).map(|(_, taken)| taken), Some(Some(taken)));
            assert_eq!(http(&bytes[..taken - 1], &origins), None);
        }
        None => assert!(head.contains(&format!("\r\nContent-Length: {}\r\n", body.len())), "{answer}"),
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let asks = "GET /any HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let texts = [
        format!("{asks}\r\n"),
        format!("{asks}Origin: https://shop.example\r\n\r\n\u{82}\u{80}"),
        format!("{asks}Origin: https://other.example\r\n\r\n"),
        "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".into(),
        asks.into(),
        // One whose end is just above the bound.
        format!("{asks}X: {}\r\n\r\n", "x".repeat(MAX_HEAD_BYTES + 2 - asks.len() - 7)),
        format!("GET / HTTP/1.1\r\nCookie: {}", "x".repeat(MAX_HEAD_BYTES)),
    ];
    texts.map(String::into_bytes).into()
}
