//! Loads and validates what a start takes from the configuration and the files that it names. The start and
//! `config check` both do so through [`Inputs::load`], which changes nothing on the machine.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use super::ServerError;
use crate::admin::AdminSettings;
use crate::admin::access::Access;
use crate::cluster_key::ClusterKey;
use crate::config::{ClusterConfig, Config, IoDriver};
use crate::driver::uring::UringDriver;
use crate::objects::BackupKey;
use crate::tls::{Certificate, Certificates, TlsFiles};

/// Whether a socket on `[::]` leaves IPv4 addresses to other sockets.
const IPV6_ONLY_FILE: &str = "/proc/sys/net/ipv6/bindv6only";

/// A node's secrets and certificates.
pub(super) struct Inputs {
    pub(super) certificates: Certificates,
    /// Present exactly if the node is a cluster member.
    pub(super) cluster_key: Option<ClusterKey>,
    pub(super) backup_key: Option<BackupKey>,
    pub(super) admin_access: Access,
    pub(super) admin_settings: AdminSettings,
}

impl Inputs {
    /// Reports all errors together.
    pub(super) fn load(config: &Config) -> Result<Self, ServerError> {
        let mut errors = Errors(collisions(config));
        if config.io_driver == IoDriver::Uring {
            errors.0.extend(UringDriver::new().err().map(ServerError::NoUring));
        }
        let cluster = config.cluster.as_ref();
        let peer_host = cluster.map(|cluster| cluster.peer_address.host.as_str());
        let certificates = Certificates {
            clients: errors.certificate(config.tls.as_ref(), None),
            nodes: errors.certificate(cluster.and_then(|cluster| cluster.tls.as_ref()), peer_host),
            admin: errors.certificate(config.admin_tls.as_ref(), None),
        };
        let cluster_key = cluster.and_then(|cluster| errors.note(read_cluster_key(config, cluster)));
        let backup_key = config.object_store.key_file.as_deref().and_then(|file| errors.note(read_backup_key(file)));
        let admin_access = errors.note(Access::load(config));
        let admin_settings = errors.note(AdminSettings::load(config));
        match admin_access.zip(admin_settings) {
            Some((admin_access, admin_settings)) if errors.0.is_empty() => {
                Ok(Self { certificates, cluster_key, backup_key, admin_access, admin_settings })
            }
            _ if errors.0.len() == 1 => Err(errors.0.remove(0)),
            _ => Err(ServerError::Several(errors.0)),
        }
    }
}

/// The errors so far.
struct Errors(Vec<ServerError>);

impl Errors {
    fn note<T>(&mut self, result: Result<T, ServerError>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }

    fn certificate(&mut self, files: Option<&TlsFiles>, peer_host: Option<&str>) -> Option<Arc<Certificate>> {
        self.note(Certificate::load_for(files?, peer_host).map_err(ServerError::Tls)).map(Arc::new)
    }
}

fn read_cluster_key(config: &Config, cluster: &ClusterConfig) -> Result<ClusterKey, ServerError> {
    let key = ClusterKey::read(&cluster.secret_file).and_then(|key| key.for_node(config.node));
    key.map_err(|error| ServerError::ClusterKey { file: cluster.secret_file.clone(), error })
}

fn read_backup_key(file: &Path) -> Result<BackupKey, ServerError> {
    BackupKey::read(file).map_err(|error| ServerError::BackupKey { file: file.into(), error })
}

/// The pairs of listeners that cannot both listen. Binding would not reveal them: with `SO_REUSEADDR`, only the second
/// `listen` fails, which may come after a long recovery.
fn collisions(config: &Config) -> Vec<ServerError> {
    let mut all: Vec<(String, SocketAddr)> =
        config.listeners.iter().map(|one| (one.bind_setting(), one.bind)).collect();
    all.push(("admin.listen".to_owned(), config.admin_listen));
    all.extend(config.cluster.as_ref().map(|cluster| ("peer.listen".to_owned(), cluster.peer_listen)));
    let is_dual_stack = std::fs::read_to_string(IPV6_ONLY_FILE).is_ok_and(|text| text.trim() == "0");
    let mut errors = Vec::new();
    for (at, (setting, address)) in all.iter().enumerate() {
        if let Some((other, taken)) = all[..at].iter().find(|(_, taken)| overlap(*taken, *address, is_dual_stack)) {
            errors.push(ServerError::Collision {
                first: format!("{taken} ({other})"),
                second: format!("{address} ({setting})"),
            });
        }
    }
    errors
}

fn overlap(one: SocketAddr, other: SocketAddr, is_dual_stack: bool) -> bool {
    let covers = |wildcard: IpAddr, ip: IpAddr| {
        let has_family = wildcard.is_ipv4() == ip.to_canonical().is_ipv4();
        wildcard.is_unspecified() && (has_family || (wildcard.is_ipv6() && is_dual_stack))
    };
    let shares_port = one.port() != 0 && one.port() == other.port();
    shares_port && (one == other || covers(one.ip(), other.ip()) || covers(other.ip(), one.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_overlaps_the_addresses_of_its_family() {
        for (one, other, is_dual_stack, expected) in [
            ("0.0.0.0:1", "127.0.0.1:1", false, true),
            ("[::1]:1", "[::]:1", false, true),
            ("0.0.0.0:1", "[::]:1", true, true),
            ("0.0.0.0:1", "[::]:1", false, false),
            ("0.0.0.0:1", "[::1]:1", true, false),
            ("127.0.0.1:1", "127.0.0.2:1", true, false),
            ("0.0.0.0:1", "127.0.0.1:2", true, false),
            ("0.0.0.0:0", "127.0.0.1:0", true, false),
        ] {
            assert_eq!(overlap(one.parse().unwrap(), other.parse().unwrap(), is_dual_stack), expected, "{one} {other}");
        }
    }
}
