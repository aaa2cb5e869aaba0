use super::*;

/// A frame as a client sends it.
fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [1, 2, 3, 250];
    let mut bytes = header(payload.len()).to_vec();
    bytes[0] = first;
    bytes[1] |= 0x80;
    bytes.extend(mask);
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
    bytes
}

#[test]
fn messages_are_one_stream_however_they_are_cut_and_whatever_comes_between() {
    let long: Vec<u8> = (0..70_000u32).map(|n| n as u8).collect();
    let sent = [
        masked(0x82, b"one"),
        masked(0x02, b"tw"),
        masked(0x89, b"alive?"),
        masked(0x00, b""),
        masked(0x80, b"o"),
        masked(0x8a, b"unasked"),
        masked(0x82, &long[..300]),
        masked(0x82, &long),
    ]
    .concat();
    let expected = [b"onetwo", &long[..300], &long].concat();
    for step in [1, 2, 5, 127, 4096, sent.len()] {
        let (mut socket, mut got) = (WebSocket::default(), Vec::new());
        for part in sent.chunks(step) {
            let begin = got.len();
            got.extend_from_slice(part);
            socket.decode(&mut got, begin).unwrap();
        }
        assert!(got == expected, "in steps of {step}");
        assert_eq!(socket.take_pong().unwrap(), &b"\x8a\x06alive?"[..]);
        assert_eq!(socket.take_pong(), None);
    }
}

#[test]
fn nothing_behind_a_close_counts() {
    let mut bytes = [masked(0x82, b"last"), masked(0x88, &[3, 0xe8]), masked(0x82, b"late")].concat();
    let mut socket = WebSocket::default();
    socket.decode(&mut bytes, 0).unwrap();
    assert_eq!((bytes.as_slice(), socket.has_ended()), (&b"last"[..], true));
}

#[test]
fn what_breaks_the_protocol_is_named() {
    let bare = [0x82, 1, 0, 0, 0, 0, 0].to_vec();
    for (bytes, problem) in [
        (bare, "unmasked"),
        (masked(0x81, b"text"), "send frames in binary messages"),
        (masked(0xc2, b"deflated"), "extension"),
        (masked(0x80, b"more"), "without a first frame"),
        ([masked(0x02, b"a"), masked(0x82, b"b")].concat(), "starts inside another"),
        (masked(0x09, b"half"), "fragmented WebSocket control frame"),
        (masked(0x89, &[0; 126]), "fragmented WebSocket control frame"),
        (masked(0x83, b"?"), "unknown opcode"),
    ] {
        let error = WebSocket::default().decode(&mut bytes.clone(), 0).unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
}

/// Arbitrary input yields the same stream or error however it is split, and never panics.
#[test]
fn whatever_comes_means_the_same_however_it_is_cut() {
    let mut state = 7u64;
    let mut random = |below: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % below
    };
    let (mut taken, mut refused) = (0, 0);
    for _ in 0..20_000 {
        let mut bytes = Vec::new();
        for _ in 0..1 + random(4) {
            let first = [0x82, 0x02, 0x80, 0x00, 0x89, 0x8a, 0x88, 0x81][random(8)];
            bytes.extend(masked(first, &[0; 300][..[0, 1, 5, 125, 126, 300][random(6)]]));
        }
        if random(2) == 0 {
            let at = random(bytes.len());
            bytes[at] = random(256) as u8;
        }
        let read = |step: usize| {
            let (mut socket, mut got) = (WebSocket::default(), Vec::new());
            for part in bytes.chunks(step) {
                let begin = got.len();
                got.extend_from_slice(part);
                socket.decode(&mut got, begin)?;
            }
            Ok::<_, FrameError>((got, socket.has_ended(), socket.take_pong()))
        };
        let whole = read(bytes.len());
        assert_eq!(read(1 + random(40)), whole, "{bytes:?}");
        *if whole.is_ok() { &mut taken } else { &mut refused } += 1;
    }
    assert!(taken > 1000 && refused > 1000, "{taken} {refused}");
}
