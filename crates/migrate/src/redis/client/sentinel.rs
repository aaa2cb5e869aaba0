//! Asks a Sentinel for the primary. A deposed primary accepts commands for a while, so its own role proves nothing.

use bytes::Bytes;
use lockgate_client::HostPort;
use lockgate_wire::display;

use super::{Connection, Reply, command, field};
use crate::fault::Fault;

const MAX_LISTED_NAMES: usize = 20;

pub(super) struct Sentinel {
    connection: Connection,
    /// The primary's name in the Sentinel's configuration.
    name: Bytes,
    pub(super) primary: HostPort,
}

fn text(about: &Reply, name: &str) -> Option<String> {
    field(about.list(), name, Reply::text).map(|text| String::from_utf8_lossy(&text).into_owned())
}

async fn locate(sentinel: &mut Connection, name: &Bytes) -> Result<HostPort, Fault> {
    let commands = ["MASTER", "CKQUORUM"].map(|verb| vec!["SENTINEL".into(), verb.into(), name.clone()]);
    let replies = sentinel.pipeline(&commands).await?;
    // An isolated Sentinel would not learn of a failover.
    if let Some(error) = replies.iter().find(|reply| reply.code().is_some()) {
        return Err(sentinel.unexpected(error));
    }
    let about = &replies[0];
    if text(about, "flags").is_some_and(|flags| flags.split(',').any(|flag| flag == "failover_in_progress")) {
        return Err(sentinel.failure("a failover is in progress; try again after it"));
    }
    let address = || Some(HostPort { host: text(about, "ip")?, port: text(about, "port")?.parse().ok()? });
    address().ok_or_else(|| sentinel.unexpected(about))
}

impl Sentinel {
    /// The name is optional if the Sentinel monitors one primary.
    pub(super) async fn ask(mut connection: Connection, wanted: Option<&[u8]>) -> Result<Self, Fault> {
        let reply = connection.call(command("SENTINEL MASTERS")).await?;
        let Reply::Array(monitored) = &reply else { return Err(connection.unexpected(&reply)) };
        let names = Vec::from_iter(monitored.iter().filter_map(|about| field(about.list(), "name", Reply::text)));
        let Some(name) = names.iter().find(|name| wanted.map_or(names.len() == 1, |wanted| name[..] == *wanted)) else {
            let listed = Vec::from_iter(names.iter().take(MAX_LISTED_NAMES).map(display::quoted)).join(", ");
            return Err(connection.denial(&match names.len() {
                0 => "it is a Sentinel that monitors nothing; give the address of the primary".into(),
                _ => format!("it is a Sentinel that monitors {listed}; choose one with ?primary=NAME in the URL"),
            }));
        };
        Ok(Self { primary: locate(&mut connection, name).await?, name: name.clone(), connection })
    }

    /// Fails if another server has become the primary.
    pub(super) async fn confirm(&mut self) -> Result<(), Fault> {
        let current = locate(&mut self.connection, &self.name).await?;
        if current == self.primary {
            return Ok(());
        }
        Err(self.connection.failure(&format!("its primary has changed from {} to {current}; try again", self.primary)))
    }
}
