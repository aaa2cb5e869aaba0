//! Detects valid configurations that probably differ from the operator's intent.

use std::collections::BTreeMap;

use lockgate_wire::value::boolean;

use super::{Origin, Values};

/// Variables that enable TLS for the CLI's connections, but not for the server.
const CLIENT_TLS_FILES: [&str; 3] = ["LOCKGATE_TLS_CA", "LOCKGATE_TLS_CERT", "LOCKGATE_TLS_KEY"];
const CLIENT_TLS_SWITCHES: [&str; 2] = ["LOCKGATE_TLS", "LOCKGATE_QUIC"];

pub(super) fn collect(values: &Values, environment: &BTreeMap<String, String>) -> Vec<String> {
    let mut warnings = Vec::new();
    let value = |name: &str| environment.get(name).filter(|text| !text.is_empty());
    let switches =
        CLIENT_TLS_SWITCHES.into_iter().filter(|name| value(name).is_some_and(|on| boolean(on) != Some(false)));
    let client_tls: Vec<_> =
        switches.chain(CLIENT_TLS_FILES.into_iter().filter(|name| value(name).is_some())).collect();
    if !client_tls.is_empty() && values.file("tls.cert_file").is_none() {
        warnings.push(format!(
            "this broker serves plaintext: only clients read {}; to serve TLS, set LOCKGATE_TLS_CERT_FILE and \
             LOCKGATE_TLS_KEY_FILE",
            client_tls.join(", ")
        ));
    }
    let is_standalone = values.file("cluster.secret_file").is_none();
    for name in ["peer.listen", "node.roles"] {
        if is_standalone && let Origin::Flag(flag) = values.origin(name) {
            warnings.push(format!(
                "{flag} has no effect: this node is standalone; a cluster's nodes need --cluster-secret-file"
            ));
        }
    }
    warnings
}
