use super::*;

const ASKS: &str = "GET /any HTTP/1.1\r\nHost: x\r\nupgrade: WebSocket\r\nConnection: Upgrade\r\n\
                    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

fn read(head: &str, origins: &[&str]) -> Request {
    let origins: Vec<String> = origins.iter().map(|origin| (*origin).to_owned()).collect();
    Request::read(format!("{head}\r\n").as_bytes(), &origins)
}

fn status(request: &Request) -> &str {
    let (Request::WebSocket { response, .. } | Request::Refused { response, .. }) = request else { return "none" };
    std::str::from_utf8(response).unwrap().split(' ').nth(1).unwrap()
}

#[test]
fn a_key_is_answered_as_the_protocols_own_example_says() {
    let Request::WebSocket { bytes, response } = read(ASKS, &[]) else { panic!("no WebSocket") };
    assert_eq!(bytes, ASKS.len() + 2);
    assert!(std::str::from_utf8(&response).unwrap().contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
}

#[test]
fn pages_connect_only_if_their_origin_is_listed() {
    let page = format!("{ASKS}Origin: https://shop.example\r\n");
    for (origins, expected) in
        [(&[][..], "403"), (&["https://other.example"], "403"), (&["https://shop.example"], "101"), (&["*"], "101")]
    {
        assert_eq!(status(&read(&page, origins)), expected, "{origins:?}");
    }
}

#[test]
fn a_handshake_without_an_upgrade_is_rejected() {
    for head in ["GET / HTTP/1.1\r\nHost: x\r\n", "POST /v1 HTTP/1.1\r\n", &ASKS.replace("GET", "PUT")] {
        let Request::Refused { response, why } = read(head, &[]) else { panic!("taken") };
        assert!(response.starts_with(b"HTTP/1.1 426 ") && why.contains("Upgrade: websocket"), "{why}");
    }
    assert_eq!(status(&read(&ASKS.replace("13", "8"), &[])), "426");
}

#[test]
fn a_request_is_waited_for_up_to_a_bound() {
    assert_eq!(Request::read(ASKS.as_bytes(), &[]), Request::Incomplete);
    assert_eq!(Request::read(&[b'x'; MAX_HEAD_BYTES - 1], &[]), Request::Incomplete);
    assert_eq!(status(&Request::read(&[b'x'; MAX_HEAD_BYTES], &[])), "431");
}

#[test]
fn requests_for_the_api_are_told_from_handshakes_within_a_bound() {
    let long = |path: &str, bytes: usize| format!("GET {path} HTTP/1.1\r\nAuthorization: {}", "x".repeat(bytes));
    for (head, expected) in [
        ("GET /v1/whoami HTTP/1.1\r\nUpgrade: h2c\r\n\r\n".into(), Some(true)),
        (ASKS.into(), None),
        (format!("{ASKS}\r\n").replace("/any", "/v1/whoami"), Some(false)),
        (long("/", MAX_HEAD_BYTES), Some(false)),
        (long("/v1/whoami", MAX_HEAD_BYTES), None),
        (long("/v1/whoami", MAX_API_HEAD_BYTES), Some(true)),
    ] {
        assert_eq!(is_for_api(head.as_bytes()), expected, "{head:.80}");
    }
}
