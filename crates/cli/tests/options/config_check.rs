//! `config check` fails where a start would, and has no effect on the machine.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use super::{exits, words};
use crate::support::{Scratch, begin, is_root};

/// A check with the data directory of the tests' brokers, and with free ports unless variables name others.
fn check(scratch: &Scratch) -> Command {
    let mut command = scratch.command(&words("config check --data-dir data"));
    command.env("LOCKGATE_LISTEN", "127.0.0.1:0").env("LOCKGATE_ADMIN_LISTEN", "127.0.0.1:0");
    command
}

/// The check fails, and a start then fails with the same message.
#[track_caller]
fn both_fail(scratch: &Scratch, config: &str, cause: &str) {
    fs::write(scratch.file("lockgate.toml"), config).unwrap();
    let (_, error) = exits(1, &mut check(scratch));
    assert!(error.contains(cause), "{config}: {error}");
    let (status, log) = begin(scratch, &[]).outcome().err().unwrap();
    assert!(status.code() == Some(1) && log.contains(error.trim()), "{error} is not in {log}");
}

/// Creates a cluster secret, and returns the settings of a cluster with one node.
fn cluster(scratch: &Scratch) -> String {
    exits(0, &mut scratch.command(&words("cluster secret --file secret")));
    format!("cluster.secret_file = 'secret'\npeer.listen = '{}:7401'\n", scratch.host)
}

#[test]
fn an_unusable_file_fails_the_check_and_the_start_alike() {
    let scratch = Scratch::new();
    fs::write(scratch.file("empty"), "").unwrap();
    for (config, cause) in [
        ("cluster.secret_file = 'absent'", "absent (cluster.secret_file): it cannot be read"),
        ("cluster.secret_file = 'empty'", "does not contain a cluster secret"),
        ("object_store.key_file = 'empty'", "empty (object_store.key_file)"),
        ("admin.token_file = 'absent'", "absent (admin.token_file)"),
        ("tls.cert_file = 'empty'\ntls.key_file = 'empty'", "tls.cert_file = \"empty\""),
        ("admin.tls_cert_file = 'absent'\nadmin.tls_key_file = 'absent'", "admin.tls_cert_file = \"absent\""),
        ("[schema_registry]\nurl = 'https://localhost'\nca_file = 'empty'", "no PEM certificate"),
        ("[schema_registry]\nurl = 'http://localhost'\ncredentials_file = 'absent'", "absent"),
    ] {
        both_fail(&scratch, config, cause);
    }
    assert!(!scratch.file("data").exists());
}

#[test]
fn all_unusable_files_are_reported_together() {
    let scratch = Scratch::new();
    fs::write(scratch.file("lockgate.toml"), "cluster.secret_file = 'absent'\nadmin.token_file = 'absent'").unwrap();
    let (_, error) = exits(1, check(&scratch).arg("--json"));
    for part in ["\"kind\":\"server\"", "(cluster.secret_file)", "(admin.token_file)"] {
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn overlapping_listeners_are_refused_before_anything_is_bound() {
    let config = "listener.all.bind = '0.0.0.0:7410'\nlistener.local.bind = '127.0.0.1:7410'";
    both_fail(&Scratch::new(), config, "0.0.0.0:7410 (listener.all.bind) and 127.0.0.1:7410 (listener.local.bind)");
}

#[test]
fn an_address_in_use_is_a_warning() {
    let scratch = Scratch::new();
    let taken = TcpListener::bind((scratch.host.as_str(), 0)).unwrap();
    let (_, warning) = exits(0, check(&scratch).env("LOCKGATE_LISTEN", taken.local_addr().unwrap().to_string()));
    assert!(warning.starts_with("warning: ") && warning.contains("for clients is in use"), "{warning}");
    assert!(!scratch.file("data").exists());
}

#[test]
fn a_missing_store_directory_is_a_warning() {
    let scratch = Scratch::new();
    exits(0, &mut scratch.command(&words("backup key --file backup.key")));
    let config = "object_store.url = 'file:///absent/store'\nobject_store.key_file = 'backup.key'";
    fs::write(scratch.file("lockgate.toml"), config).unwrap();
    let (_, warning) = exits(0, &mut check(&scratch));
    assert!(warning.contains("/absent/store (object_store.url) is no directory"), "{warning}");
}

#[test]
fn the_data_directory_must_fit_the_node() {
    let scratch = Scratch::new();
    let member = cluster(&scratch);
    fs::create_dir(scratch.file("data")).unwrap();
    fs::write(scratch.file("data/notes"), "").unwrap();
    both_fail(&scratch, "", "contains \"notes\" but no node identity");
    fs::remove_file(scratch.file("data/notes")).unwrap();
    fs::write(scratch.file("lockgate.toml"), &member).unwrap();
    scratch.broker().kill();
    both_fail(&scratch, "", "cannot start standalone");
    both_fail(&scratch, &format!("{member}node.id = 2\ncluster.join = ['{}:7402']", scratch.host), "belongs to node 1");
    fs::remove_file(scratch.file("secret")).unwrap();
    both_fail(&scratch, &cluster(&scratch), "it belongs to a node of cluster");
    let (_, error) = exits(1, &mut scratch.command(&words("config check --data-dir absent/data")));
    assert!(error.contains("its parent does not exist"), "{error}");
}

#[test]
fn the_files_of_a_database_url_are_loaded() {
    let scratch = Scratch::new();
    let url = format!("postgres://ann@{}/db?sslrootcert=absent", scratch.host);
    let config = format!("{}metadata.backend = 'postgres'\nmetadata.postgres_url = '{url}'", cluster(&scratch));
    fs::write(scratch.file("lockgate.toml"), config).unwrap();
    let (_, error) = exits(1, &mut check(&scratch));
    assert!(error.contains("sslrootcert absent cannot be read"), "{error}");
}

#[test]
fn a_check_beside_the_running_broker_passes_and_changes_nothing() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let state = || ["data/LOCK", "data/identity"].map(|name| fs::read(scratch.file(name)).unwrap());
    let before = state();
    let (_, warnings) = exits(0, check(&scratch).env("LOCKGATE_LISTEN", &broker.client));
    assert_eq!(warnings, "");
    assert_eq!(state(), before);
    scratch.run(&broker, &words("topic list"));
}

#[test]
fn root_checks_for_the_owner_of_the_data_directory() {
    const NOBODY: u32 = 65_534;
    if !is_root("a check for another user") {
        return;
    }
    let scratch = Scratch::new();
    fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(scratch.file("data")).unwrap();
    chown(scratch.file("data"), Some(NOBODY), None).unwrap();
    fs::write(scratch.file("token"), "0123456789abcdef").unwrap();
    fs::set_permissions(scratch.file("token"), fs::Permissions::from_mode(0o600)).unwrap();
    let run = || exits(0, check(&scratch).env("LOCKGATE_ADMIN_TOKEN_FILE", "token"));
    let (result, warning) = run();
    assert!(result.contains("valid for user id 65534") && warning.contains("cannot read token"), "{result}{warning}");
    chown(scratch.file("token"), Some(NOBODY), None).unwrap();
    assert_eq!(run().1, "");
}
