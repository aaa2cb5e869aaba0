//! WebSocket handshakes and close codes, byte by byte.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use crate::support::{Broker, Scratch, bound};

const HANDSHAKE: &str = "GET / HTTP/1.1\r\nHost: broker\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n";

/// Sends a handshake. Returns the status, and the connection positioned after the response's headers.
fn open(broker: &Broker, request: &str) -> (u16, BufReader<TcpStream>) {
    let mut stream = TcpStream::connect(&broker.client).unwrap();
    stream.set_read_timeout(Some(bound(30))).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    (head[0].split(' ').nth(1).unwrap().parse().unwrap(), reader)
}

/// A short client frame with an all-zero mask.
fn frame(opcode: u8, payload: &[u8]) -> Vec<u8> {
    [&[0x80 | opcode, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat()
}

#[test]
fn only_valid_websocket_handshakes_are_upgraded() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    for (from, to, status, hint) in [
        ("Connection: Upgrade", "connection: keep-alive, upgrade", 101, ""),
        ("HTTP/1.1", "HTTP/1.0", 400, "HTTP/1.1"),
        (" HTTP/1.1", "", 400, "malformed"),
        ("Host: broker\r\n", "", 400, "Host"),
        ("Host: broker", "Host broker", 400, "malformed"),
        ("Connection: Upgrade", "Connection: close", 400, "Connection"),
        ("MDEyMzQ1Njc4OWFiY2RlZg==", "", 400, "Sec-WebSocket-Key"),
        ("MDEyMzQ1Njc4OWFiY2RlZg==", "c2hvcnQ=", 400, "Sec-WebSocket-Key"),
        ("Version: 13", "Version: 8", 426, "version 13"),
        ("Host: broker", "Host: broker\r\nOrigin: http://broker", 403, "suppress_origin=True"),
    ] {
        let (found, mut reader) = open(&broker, &HANDSHAKE.replace(from, to));
        assert_eq!(found, status, "{from:?} replaced by {to:?}");
        if status != 101 {
            let mut body = String::new();
            reader.read_line(&mut body).unwrap();
            assert!(body.contains(hint), "{body}");
        }
    }
}

#[test]
fn the_websocket_close_code_names_the_cause() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    for (case, sent, code) in [
        ("close without a code", frame(8, &[]), 1000_u16),
        ("close with a code", frame(8, &1001_u16.to_be_bytes()), 1001),
        ("reserved close code", frame(8, &1005_u16.to_be_bytes()), 1002),
        ("truncated close code", frame(8, &[3]), 1002),
        ("close reason is not UTF-8", frame(8, &[3, 0xe8, 0xff]), 1007),
        ("unmasked", vec![0x82, 0], 1002),
        ("unknown opcode", frame(3, &[]), 1002),
        ("text", frame(1, b"hello"), 1003),
        ("another protocol inside", frame(2, b"SSH-2.0-client\r\n"), 1002),
        ("oversized Lockgate frame", frame(2, &[0, 0, 1, 0]), 1009),
    ] {
        let (status, mut reader) = open(&broker, HANDSHAKE);
        assert_eq!(status, 101);
        reader.get_mut().write_all(&sent).unwrap();
        let mut received = Vec::new();
        reader.read_to_end(&mut received).unwrap();
        assert!(received.ends_with(&[[0x88, 2], code.to_be_bytes()].concat()), "{case}: {received:?}");
    }
}
