use base64::engine::general_purpose::STANDARD;
use lockgate_catalog::access::ScramMechanism::{Sha256, Sha512};

use super::*;

// The example of RFC 7677, section 3.
const PASSWORD: &[u8] = b"pencil";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const CHALLENGE: &str = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
const SIGNED: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

fn client(mechanism: ScramMechanism) -> Client {
    Client::start(mechanism, "user", CLIENT_NONCE.into()).0
}

fn server(mechanism: ScramMechanism, first: &str) -> (Server, String) {
    let verifier = verifier(mechanism, PASSWORD, STANDARD.decode(SALT).unwrap(), ITERATIONS);
    Server::start(mechanism, &ClientFirst::parse(first).unwrap(), verifier, SERVER_NONCE)
}

/// Whether the server accepts these messages from a client that knows the password and signs them correctly.
fn accepts(first: &str, signed: &str) -> bool {
    let (server, challenge) = server(Sha256, first);
    let keys = Keys::from_password(Sha256, PASSWORD, &STANDARD.decode(SALT).unwrap(), ITERATIONS);
    let bare = first.splitn(3, ',').nth(2).unwrap();
    let proof = xor(&keys.client, &sign(Sha256, &keys.stored, &format!("{bare},{challenge},{signed}")));
    server.verify(&format!("{signed},p={}", STANDARD.encode(proof))).is_some()
}

fn assert_exchange(mechanism: ScramMechanism, proof: &str, signature: &str) {
    let (client, first) = Client::start(mechanism, "user", CLIENT_NONCE.into());
    assert_eq!(first, FIRST);
    let (server, challenge) = server(mechanism, &first);
    assert_eq!(challenge, CHALLENGE);
    let (expected, last) = client.prove(PASSWORD, &challenge).unwrap();
    assert_eq!(last, format!("{SIGNED},p={proof}"));
    let outcome = server.verify(&last).unwrap();
    assert_eq!(outcome, format!("v={signature}"));
    assert!(expected.is_in(&outcome));
}

#[test]
fn both_sides_send_the_messages_of_the_rfc_example() {
    let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    assert_exchange(Sha256, proof, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
}

/// The RFC has no example for SHA-512. These values are computed from its inputs with Python's `hashlib` and `hmac`.
#[test]
fn both_sides_complete_the_same_exchange_with_sha_512() {
    let proof = "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==";
    let signature = "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==";
    assert_exchange(Sha512, proof, signature);
}

#[test]
fn the_server_rejects_a_wrong_password() {
    for mechanism in ScramMechanism::ALL {
        let (_, last) = client(mechanism).prove(b"pencils", CHALLENGE).unwrap();
        assert_eq!(server(mechanism, FIRST).0.verify(&last), None);
    }
}

#[test]
fn the_client_rejects_a_wrong_server_signature() {
    for mechanism in ScramMechanism::ALL {
        let (expected, last) = client(mechanism).prove(PASSWORD, CHALLENGE).unwrap();
        let mut outcome = server(mechanism, FIRST).0.verify(&last).unwrap();
        let shortened = outcome[..10].to_owned();
        outcome.replace_range(2..6, "AAAA");
        for message in [outcome.as_str(), shortened.as_str(), "", "v=", "v=!", "e=invalid-proof"] {
            assert!(!expected.is_in(message), "{message}");
        }
    }
}

#[test]
fn the_server_rejects_a_malformed_first_message() {
    let rejection = |message| ClientFirst::parse(message).err();
    for message in ["", "n", "n,,", "n,,n=user", "n,,r=abc", "é,,n=user,r=abc", "p=tls-unique,,n=user,r=abc"] {
        assert_eq!(rejection(message), Some(Rejection::Malformed), "{message}");
    }
    assert_eq!(rejection("n,a=root,n=user,r=abc"), Some(Rejection::OtherIdentity));
}

#[test]
fn the_server_rejects_a_malformed_last_message() {
    for mechanism in ScramMechanism::ALL {
        let (_, last) = client(mechanism).prove(PASSWORD, CHALLENGE).unwrap();
        let proofs = ["", "!", "AAAA"].map(|proof| format!("{SIGNED},p={proof}"));
        for message in proofs.iter().map(String::as_str).chain(["", ",p=", SIGNED, &last[..last.len() - 4]]) {
            assert_eq!(server(mechanism, FIRST).0.verify(message), None, "{message}");
        }
    }
}

#[test]
fn the_client_rejects_a_malformed_challenge() {
    let changes =
        [("r=rOpr", "r=other"), (",s=", ",x="), (SALT, "!"), (",i=4096", ""), ("4096", "0"), ("4096", "10000001")];
    for (old, new) in changes {
        let challenge = CHALLENGE.replace(old, new);
        assert!(client(Sha256).prove(PASSWORD, &challenge).is_none(), "{challenge}");
    }
}

#[test]
fn a_proof_must_repeat_the_nonce_and_the_header() {
    assert!(accepts(FIRST, SIGNED));
    assert!(!accepts(FIRST, &format!("c=biws,r={CLIENT_NONCE}")));
    assert!(!accepts(FIRST, &SIGNED.replace("c=biws,", "")));
    assert!(!accepts(&FIRST.replace("n,,", "y,,"), SIGNED));
}

#[test]
fn the_server_accepts_the_variants_of_kafka_clients() {
    assert!(accepts(FIRST, &format!("c=biws,r={CLIENT_NONCE}{CLIENT_NONCE}{SERVER_NONCE}")), "older librdkafka");
    assert!(accepts(&format!("{FIRST},tokenauth=false"), &format!("{SIGNED},x=1")), "extensions");
    for header in ["y,,", "n,a=user,"] {
        assert!(accepts(&FIRST.replace("n,,", header), &SIGNED.replace("biws", &STANDARD.encode(header))), "{header}");
    }
}

#[test]
fn the_client_escapes_its_name() {
    assert_eq!(Client::start(Sha256, "a=b,c", "abc".into()).1, "n,,n=a=3Db=2Cc,r=abc");
}

#[test]
fn a_decoy_has_a_stable_salt_of_its_own_and_accepts_no_proof() {
    for mechanism in ScramMechanism::ALL {
        let decoy = |user| decoy_verifier(mechanism, &[7; 32], user, ITERATIONS.get());
        assert_eq!(decoy("user").salt, decoy("user").salt);
        assert_ne!(decoy("user").salt, decoy("other").salt);
        let first = ClientFirst::parse(FIRST).unwrap();
        let (server, challenge) = Server::start(mechanism, &first, decoy("user"), SERVER_NONCE);
        let (_, last) = client(mechanism).prove(b"", &challenge).unwrap();
        assert_eq!(server.verify(&last), None);
    }
}

#[test]
fn the_server_reads_an_escaped_name() {
    for name in ["CN=app,O=acme", "a=2C"] {
        let (_, first) = Client::start(Sha256, name, "abc".into());
        assert_eq!(ClientFirst::parse(&first).ok().unwrap().login, name);
    }
}
