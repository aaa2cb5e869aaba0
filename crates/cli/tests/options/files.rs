//! Configuration, password, key and PEM files as Windows tools save them.

use std::fs;

use lockgate_client::{Client, ClientConfig};

use super::{exits, words};
use crate::support::Scratch;
use crate::support::certificates::Authority;

/// The text with CRLF and a byte order mark, in UTF-8, UTF-16LE and UTF-16BE.
fn encodings(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

#[test]
fn every_text_file_may_have_a_byte_order_mark_crlf_and_utf16() {
    for encoding in 0..3 {
        let scratch = Scratch::new();
        let write = |name: &str, text: &str| fs::write(scratch.file(name), &encodings(text)[encoding]).unwrap();
        let read = |name: &str| fs::read_to_string(scratch.file(name)).unwrap();
        let authority = Authority::new(scratch.path(), "ca");
        let signed = authority.sign("broker", &scratch.host);
        write("cert", &read(&signed.cert));
        write("key", &read(&signed.key));
        // The required CA is second in a concatenation of two files with marks.
        let other = Authority::new(scratch.path(), "other");
        write("cas", &format!("{}\u{feff}{}", read(&other.file), read(&authority.file)));
        write("lockgate.toml", "[tls]\ncert_file = 'cert'\nkey_file = 'key'\nclient_ca_file = 'cas'\n");
        let broker = scratch.broker();
        write("api-key", &read("data/admin-key"));
        write("password", "correct Ċhorse\n");
        fs::write(scratch.file("plain"), "correct Ċhorse").unwrap();
        let run = |line: &str| {
            let mut command = scratch.lockgate(&broker, &words(line));
            command.args(words("--tls-ca cas --tls-cert cert --tls-key key"));
            exits(0, command.stdin(fs::File::open(scratch.file("password")).unwrap()));
        };
        run("user create ann --new-password-file password --api-key-file api-key");
        run("user create bob --api-key-file api-key");
        for login in ["ann --password-file password", "ann --password-file plain", "bob --password-file plain"] {
            run(&format!("topic list --user {login}"));
        }
    }
}

#[test]
fn a_password_stored_with_a_byte_order_mark_still_logs_in() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect(ClientConfig::with_seeds([broker.client.as_str()]).unwrap()).await.unwrap();
        client.access().create_user("ann", "\u{feff}correct\r\nhorse", Vec::new()).await.unwrap();
    });
    for (code, text) in [(0, "\u{feff}correct\r\nhorse\r\n"), (1, "\u{feff}another horse\r\n")] {
        fs::write(scratch.file("password"), text).unwrap();
        exits(code, &mut scratch.lockgate(&broker, &words("topic list --user ann --password-file password")));
    }
}

#[test]
fn an_endless_or_undecodable_file_is_rejected_with_the_reason() {
    let scratch = Scratch::new();
    fs::write(scratch.file("truncated"), b"\xff\xfea\0b").unwrap();
    for command in ["config check --config", "topic list --server 127.0.0.1:1 --api-key-file"] {
        for (file, reason) in [("/dev/zero", "exceeds 1048576 bytes"), ("truncated", "not valid UTF-16LE")] {
            let (_, error) = exits(1, scratch.command(&words(command)).arg(file));
            assert!(error.contains(reason), "{error}");
        }
    }
}
