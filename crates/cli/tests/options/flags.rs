//! Global options on each kind of command, and their precedence over the environment.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::{exits, words};
use crate::support::certificates::Authority;
use crate::support::{LOCKGATE, Scratch, launch, wait_until};

/// `config check` warns if another process has the default ports.
const FREE_PORTS: [(&str, &str); 2] = [("LOCKGATE_LISTEN", "127.0.0.1:0"), ("LOCKGATE_ADMIN_LISTEN", "127.0.0.1:0")];

#[test]
fn the_tls_options_make_a_server_serve_tls() {
    let scratch = Scratch::new();
    let authority = Authority::new(scratch.path(), "ca");
    let own = authority.sign("broker", &scratch.host);
    let tls = ["--tls", "--tls-cert", &own.cert, "--tls-key", &own.key, "--tls-ca", &authority.file, "--quic"];
    let launcher = [&[LOCKGATE], &tls[..]].concat();
    let broker = launch(&scratch, &launcher, &[("LOCKGATE_TLS_CERT_FILE", "overridden")]).wait_ready();
    let list = |options: &[&str]| scratch.lockgate(&broker, &[&["topic", "list"], options].concat());
    exits(1, &mut list(&[]));
    exits(1, &mut list(&["--tls-ca", &authority.file]));
    exits(0, &mut list(&tls[..7]));
    exits(0, &mut list(&tls));
}

#[test]
fn a_server_rejects_options_that_it_cannot_honour() {
    let scratch = Scratch::new();
    for (options, remedy) in [
        ("--tls", "--tls-cert"),
        ("--quic", "needs a certificate"),
        ("--tls-cert c", "tls.key_file"),
        ("--tls-cert= --tls-key=", "non-empty"),
        ("--server 127.0.0.1:1", "--listen"),
        ("--tls-server-name n", "only to clients"),
        ("--api-key k", "key create"),
        ("--api-key-file k", "key create"),
        ("--user u", "user create"),
        ("--password-file p", "user create"),
    ] {
        let (_, error) = exits(2, scratch.command(&["server"]).args(words(options)));
        assert!(error.contains(remedy), "{options}: {error}");
    }
}

#[test]
fn a_server_with_only_client_tls_variables_warns_that_it_serves_plaintext() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_TLS_CERT", "c"), ("LOCKGATE_TLS_KEY", "k")]);
    wait_until("the warning is logged", || broker.log().contains("serves plaintext"));
    let check = |value| exits(0, scratch.command(&["config", "check"]).envs(FREE_PORTS).env("LOCKGATE_TLS", value)).1;
    assert!(check("1").contains("serves plaintext"));
    assert_eq!(check("false"), "");
}

#[test]
fn an_offline_command_warns_about_connection_options_but_not_variables() {
    let scratch = Scratch::new();
    for command in ["config check", "cluster secret", "completions bash"] {
        for option in ["--server=h:1", "--api-key=k", "--user=u", "--tls", "--tls-ca=f", "--quic"] {
            let (_, warning) = exits(0, scratch.command(&words(command)).arg(option));
            let name = option.split('=').next().unwrap();
            assert!(warning.starts_with(&format!("warning: {name} has no effect")), "{command}: {warning}");
        }
        assert_eq!(exits(0, scratch.command(&words(command)).envs(FREE_PORTS).env("LOCKGATE_SERVER", "h:1")).1, "");
    }
}

#[test]
fn credential_options_override_every_credential_variable() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let key = scratch.run(&broker, &words("key create shop --grant publish:topic:t"));
    fs::write(scratch.file("shop"), &key).unwrap();
    fs::write(scratch.file("password"), "correct horse").unwrap();
    for user in ["ann", "root --grant manage:cluster:*"] {
        let create = format!("user create {user} --new-password-file password --api-key-file data/admin-key");
        scratch.run(&broker, &words(&create));
    }
    let admin_key = fs::read_to_string(scratch.file("data/admin-key")).unwrap();
    let inline = format!("--api-key {}", key.trim());
    for admin in [
        &[("LOCKGATE_API_KEY", admin_key.as_str())][..],
        &[("LOCKGATE_API_KEY_FILE", "data/admin-key")],
        &[("LOCKGATE_USER", "root"), ("LOCKGATE_PASSWORD_FILE", "password")],
    ] {
        let run = |code, line: &str| exits(code, scratch.lockgate(&broker, &words(line)).envs(admin.iter().copied())).1;
        run(0, "key list");
        for options in ["--api-key-file shop", &inline, "-u ann --password-file password"] {
            for line in [format!("{options} key list --json"), format!("key list --json {options}")] {
                let error = run(1, &line);
                assert!(error.contains("\"forbidden\""), "{line}: {error}");
            }
        }
    }
    for options in ["--api-key k --api-key-file shop", "--api-key-file shop --user ann", "--password-file password"] {
        exits(2, scratch.lockgate(&broker, &["key", "list"]).args(words(options)));
    }
}

#[test]
fn a_ca_certificate_on_a_broker_is_explained() {
    let scratch = Scratch::new();
    let mut params = CertificateParams::new(vec![scratch.host.clone()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    fs::write(scratch.file("cert"), params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(scratch.file("key"), key.serialize_pem()).unwrap();
    let broker = scratch.broker_with(&[("LOCKGATE_TLS_CERT_FILE", "cert"), ("LOCKGATE_TLS_KEY_FILE", "key")]);
    let (_, error) = exits(1, &mut scratch.lockgate(&broker, &words("topic list --tls-ca cert")));
    assert!(error.contains("CA:FALSE") && !error.contains("CaUsedAsEndEntity"), "{error}");
}

#[test]
fn connection_options_have_their_own_help_heading() {
    let (help, _) = exits(0, &mut Scratch::new().command(&words("topic create -h")));
    let (own, connection) = help.split_once("Connection options:").unwrap();
    assert!(own.contains("--partitions") && own.contains("--json") && !own.contains("--tls"), "{help}");
    assert!(connection.contains("-b, --server") && connection.contains("--tls-ca"), "{help}");
}
