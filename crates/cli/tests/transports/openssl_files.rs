//! The keys and certificates that OpenSSL writes: each works, or is reported with its cause and a command that helps.

use std::fs;
use std::process::Output;

use crate::support::not_run::not_run;
use crate::support::{Scratch, shown, wait_until};

/// Every script may use these.
const FUNCTIONS: &str = r#"
generate() { openssl genpkey -out key -algorithm "$@"; }
curve() { generate EC -pkeyopt "ec_paramgen_curve:$1"; }
rsa() { generate RSA -pkeyopt "rsa_keygen_bits:$1"; }
authority() { mv key CA_KEY; openssl req -x509 -key CA_KEY -subj /CN=ca -out CA_CERT; curve P-256; }
request() { openssl req -new -key key -subj /CN=localhost -addext subjectAltName=DNS:localhost -out csr; }
issue() { request; openssl x509 -req -in csr -CA CA_CERT -CAkey CA_KEY -out cert "$@"; }
sign() { issue -extfile extensions "$@"; }
extend() { echo "$1" >> extensions; sign; }
rewrite() { file=$1; shift; openssl "$@" -in "$file" -out rewritten; mv rewritten "$file"; }
"#;
/// A CA, and a usable `cert` and `key`, which each case then changes.
const SET_UP: &str = "curve P-256; authority; echo subjectAltName=DNS:localhost,IP:$HOST > extensions; sign";

const CLIENT_PORT: &[(&str, &str)] = &[("LOCKGATE_TLS_CERT_FILE", "cert"), ("LOCKGATE_TLS_KEY_FILE", "key")];
const PEER_PORT: &[(&str, &str)] = &[
    ("LOCKGATE_CLUSTER_SECRET_FILE", "secret"),
    ("LOCKGATE_PEER_TLS_CERT_FILE", "cert"),
    ("LOCKGATE_PEER_TLS_KEY_FILE", "key"),
    ("LOCKGATE_PEER_TLS_CA_FILE", "CA_CERT"),
];

const ACCEPTED: &[&str] = &[
    "rewrite key ec",
    "openssl ecparam -name prime256v1 -genkey -out key; sign",
    "curve P-384; sign",
    "generate ED25519; sign",
    "rsa 2048; sign; rewrite key rsa -traditional",
    "rsa 4096; sign",
    "cat key cert CA_CERT > both; cp both cert; cp both key",
    "rewrite key pkey -text; rewrite cert x509 -text",
    "openssl pkcs12 -export -in cert -inkey key -passout pass: -out cert.p12; cp cert.p12 cert; \
     rewrite cert pkcs12 -nodes -passin pass:; cp cert key",
];

/// Refused, with a command.
const CONVERTIBLE: &[(&str, &str)] = &[
    ("rewrite key pkey -aes256 -passout pass:secret", "its private key is encrypted"),
    ("rewrite key ec -aes256 -passout pass:secret", "its private key is encrypted"),
    ("rewrite key pkcs8 -topk8 -outform DER -passout pass:secret", "its private key is encrypted"),
    ("rewrite key ec -aes256 -passout pass:secret; cat key >> cert", "it also contains an encrypted key"),
    ("rewrite key pkey -outform DER", "no PEM private key, but one in DER"),
    ("rewrite cert x509 -outform DER", "no PEM certificate, but one in DER"),
    ("rewrite cert pkcs12 -export -inkey key -passout pass:secret; cp cert key", "a PKCS#12 archive"),
    ("openssl crl2pkcs7 -nocrl -certfile cert -out bundle; mv bundle cert", "a PKCS#7 bundle"),
    ("openssl crl2pkcs7 -nocrl -certfile cert -outform DER -out bundle; mv bundle cert", "a PKCS#7 bundle"),
    ("rewrite cert x509 -addtrust serverAuth", "a TRUSTED CERTIFICATE"),
    ("cp csr cert", "a certificate signing request"),
    ("rewrite key ec -param_enc explicit; sign", "an EC key with explicit curve parameters"),
    ("rewrite key ec -conv_form compressed", "whose public key is compressed"),
    ("rewrite key ec -no_public", "whose public key is compressed, missing"),
    ("rsa 1024; sign", "an RSA key with 1024 bits"),
    ("openssl genrsa -traditional -primes 3 -out key 2048; sign", "more than two primes"),
    ("generate RSA-PSS; sign", "an RSA-PSS key"),
    ("curve P-521; sign", "the curve P-521"),
    ("curve secp256k1; sign; rewrite key ec", "the curve secp256k1"),
    ("generate ED448; sign", "an Ed448 key"),
    ("openssl dsaparam -genkey -out key 1024", "a DSA key"),
    ("openssl dsaparam -genkey -out key 1024; rewrite key dsa", "a DSA key"),
    ("curve P-256", "the key does not match the certificate in cert"),
    ("cat CA_CERT cert > chain; mv chain cert", "the chain is in the wrong order"),
];

/// Refused, and only another file helps.
const MISTAKEN: &[(&str, &str)] = &[
    ("mv cert other; mv key cert; mv other key", "the certificate and key files are swapped"),
    ("rewrite key pkey -pubout", "no PEM private key, but a public key"),
    ("cp csr key", "no PEM private key, but a certificate signing request"),
    ("openssl ecparam -name prime256v1 -out key", "only key parameters"),
    ("head -n 3 cert > part; mv part cert", "damaged or incomplete"),
    ("echo $(cat key) > line; mv line key", "damaged or incomplete"),
];

/// A broker starts with these, and warns with a command.
const QUESTIONABLE: &[(&str, &str)] = &[
    ("openssl req -x509 -key key -subj /CN=localhost -out cert", "is a CA certificate"),
    ("echo basicConstraints=CA:FALSE > extensions; sign", "has no host among its subject alternative names"),
    ("sign -sha1", "is signed with SHA-1"),
    ("sign -sha512", "is signed with ECDSA and SHA-512"),
    ("sign -days -1", "expired at"),
    ("extend extendedKeyUsage=clientAuth", "lacks the extended key usage serverAuth"),
    ("openssl x509 -in CA_CERT -addtrust serverAuth >> cert", "a TRUSTED CERTIFICATE is ignored"),
];

fn shell(scratch: &Scratch, script: &str) {
    let mut command = scratch.program("sh");
    let output = command.arg("-ec").arg(format!("{FUNCTIONS}{script}")).env("HOST", &scratch.host).output().unwrap();
    assert!(output.status.success(), "{script}: {}", shown(&output));
}

fn prepare(script: &str) -> Scratch {
    let scratch = Scratch::new();
    shell(&scratch, &format!("{SET_UP}; {script}"));
    assert!(scratch.command(&["cluster", "secret", "--file", "secret"]).output().unwrap().status.success());
    scratch
}

fn check(scratch: &Scratch, settings: &[(&str, &str)]) -> Output {
    let mut command = scratch.command(&["config", "check", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    command.env("LOCKGATE_PEER_LISTEN", format!("{}:7401", scratch.host));
    command.envs(settings.iter().copied()).output().unwrap()
}

#[track_caller]
fn reports(script: &str, settings: &[(&str, &str)], code: i32, cause: &str) -> Scratch {
    let scratch = prepare(script);
    let output = check(&scratch, settings);
    assert!(output.status.code() == Some(code) && shown(&output).contains(cause), "{script}: {}", shown(&output));
    scratch
}

/// Runs the suggested commands until nothing is reported. A new key needs a new certificate, so there may be two.
fn follow_advice(scratch: &Scratch, settings: &[(&str, &str)]) {
    for _ in 0..2 {
        let report = String::from_utf8(check(scratch, settings).stderr).unwrap();
        let Some(command) = report.split('`').find(|span| span.ends_with(".new")) else { break };
        let prompts = command.starts_with("openssl pkey") || command.starts_with("openssl pkcs12 -in");
        shell(scratch, &format!("{command}{}", if prompts { " -passin pass:secret" } else { "" }));
        shell(scratch, "for file in *.new; do mv $file ${file%.new}; done");
    }
    let output = check(scratch, settings);
    assert!(output.status.success() && output.stderr.is_empty(), "{}", shown(&output));
}

#[test]
fn common_forms_serve_clients() {
    for script in ACCEPTED {
        let scratch = prepare(script);
        let output = check(&scratch, CLIENT_PORT);
        assert!(output.status.success() && output.stderr.is_empty(), "{script}: {}", shown(&output));
        scratch.run(&scratch.broker_with(CLIENT_PORT), &["topic", "list", "--tls-ca", "CA_CERT"]);
    }
}

#[test]
fn a_refusal_names_the_cause_and_a_command_that_works() {
    for (script, cause) in CONVERTIBLE {
        follow_advice(&reports(script, CLIENT_PORT, 1, cause), CLIENT_PORT);
    }
}

#[test]
fn a_version_1_certificate_is_reissued() {
    let scratch = prepare("issue; openssl x509 -in cert -noout -text > fields");
    if !fs::read_to_string(scratch.file("fields")).unwrap().contains("Version: 1") {
        not_run("an X.509 version 1 certificate: this OpenSSL writes none");
        return;
    }
    assert!(shown(&check(&scratch, CLIENT_PORT)).contains("has X.509 version 1"));
    follow_advice(&scratch, CLIENT_PORT);
}

#[test]
fn a_wrong_file_is_named_for_what_it_is() {
    for (script, cause) in MISTAKEN {
        reports(script, CLIENT_PORT, 1, cause);
    }
}

#[test]
fn a_certificate_that_some_clients_reject_starts_with_a_warning() {
    for (script, cause) in QUESTIONABLE {
        let scratch = reports(script, CLIENT_PORT, 0, cause);
        let broker = scratch.broker_with(CLIENT_PORT);
        wait_until(cause, || broker.log().contains(cause));
        follow_advice(&scratch, CLIENT_PORT);
    }
}

#[test]
fn a_peer_certificate_is_checked_against_its_ca_file() {
    for (script, cause) in [
        ("extend extendedKeyUsage=serverAuth", "lacks the extended key usage clientAuth"),
        ("echo subjectAltName=DNS:other > extensions; sign", "is not valid for 127."),
    ] {
        follow_advice(&reports(script, PEER_PORT, 0, cause), PEER_PORT);
    }
    reports("mv key own; curve P-256; authority; mv own key", PEER_PORT, 0, "is not signed by a CA in");
    reports("curve P-521; authority; sign", PEER_PORT, 0, "rejects certificates from the CA \"CN=ca\"");
    follow_advice(&reports("rewrite CA_CERT x509 -outform DER", PEER_PORT, 1, "but one in DER"), PEER_PORT);
}

#[test]
fn a_reload_and_a_client_name_the_cause_too() {
    let scratch = prepare("true");
    let broker = scratch.broker_with(CLIENT_PORT);
    shell(&scratch, "curve P-521");
    wait_until("the reload fails", || broker.log().contains("the curve P-521"));
    let arguments = ["topic", "list", "--tls-ca", "CA_CERT", "--tls-cert", "cert", "--tls-key", "key"];
    let output = scratch.lockgate(&broker, &arguments).output().unwrap();
    assert!(shown(&output).contains("key: it contains an EC key on the curve P-521"), "{}", shown(&output));
}
