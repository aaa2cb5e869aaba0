//! A client of a Redis deployment: a Redis Cluster, or one server, which a Sentinel may name.
//!
//! It follows no redirection and never reconnects. A node reports a key as absent only while it owns the key's slot and
//! is not migrating it, so that reply is reliable. A scan is complete if [`Redis::confirm_topology`] succeeds after it.

mod cluster;
mod connection;
mod reply;
mod sentinel;
mod url;

use bytes::Bytes;
use futures_util::future::try_join_all;
use lockgate_client::HostPort;
use lockgate_wire::display;

use self::cluster::SlotMap;
pub(crate) use self::cluster::{SLOTS, slot_of};
pub(crate) use self::connection::Connection;
pub(crate) use self::reply::{Code, Reply, field, scanned};
use self::sentinel::Sentinel;
pub(crate) use self::url::RedisUrl;
use crate::Endpoint;
use crate::fault::Fault;

const SCAN_KEYS: &str = "1000";
const REJECTED: &str = "it rejected the login; check the user and the password, if it has any";

pub(crate) type Command = Vec<Bytes>;

/// Splits a command at its spaces.
pub(crate) fn command(words: &'static str) -> Command {
    words.split(' ').map(Bytes::from).collect()
}

/// A number or an id as an argument.
pub(crate) fn word(value: impl ToString) -> Bytes {
    value.to_string().into()
}

fn key_of(command: &Command) -> &[u8] {
    let has_subcommand = matches!(&command[0][..], b"MEMORY" | b"XGROUP" | b"XINFO");
    &command[1 + usize::from(has_subcommand)]
}

enum Mode {
    Standalone,
    Cluster,
    Sentinel,
}

impl Mode {
    async fn of(server: &mut Connection) -> Result<Self, Fault> {
        let name = match server.call(command("INFO")).await? {
            Reply::Text(info) => String::from_utf8_lossy(&info).lines().find_map(|line| match line {
                "cluster_enabled:1" => Some("cluster".into()),
                "redis_mode:sentinel" | "server_mode:sentinel" => Some("sentinel".into()),
                _ => None,
            }),
            // No ACL forbids HELLO.
            reply if reply.is_unavailable() => {
                field(server.call(command("HELLO 2")).await?.list(), "mode", Reply::text)
            }
            reply => return Err(server.unexpected(&reply)),
        };
        Ok(match name.as_deref() {
            Some(b"cluster") => Self::Cluster,
            Some(b"sentinel") => Self::Sentinel,
            _ => Self::Standalone,
        })
    }
}

enum Topology {
    Standalone,
    Cluster(SlotMap),
    Monitored(Sentinel),
}

/// A position in a scan of all primaries. The default is the start.
#[derive(Default)]
pub(crate) struct ScanCursor {
    primary: usize,
    position: Option<Bytes>,
}

pub(crate) struct Redis {
    /// At least one, in the order of the slot map.
    pub(crate) primaries: Vec<Connection>,
    topology: Topology,
    /// The one in the URL, for messages.
    address: HostPort,
    /// The one that all connections have selected.
    database: u32,
}

/// Connects to the address in the URL.
async fn connect_seed(url: &RedisUrl, endpoint: &Endpoint) -> Result<(Connection, Mode), Fault> {
    let mut seed = Connection::open(&url.address, url.uses_tls, endpoint).await?;
    let is_accepted = seed.log_in(url.sentinel_login.as_ref().unwrap_or(&url.login)).await?;
    match Mode::of(&mut seed).await {
        // A Sentinel may need no password although its primary does.
        Ok(Mode::Sentinel) => Ok((seed, Mode::Sentinel)),
        _ if !is_accepted => Err(seed.denial(&format!("{REJECTED} (a Sentinel's own goes in ?sentinel_password=)"))),
        Ok(_) if url.primary.is_some() || url.sentinel_login.is_some() => {
            Err(seed.denial("it is not a Sentinel; give a Sentinel's address, or remove the options from the URL"))
        }
        mode => Ok((seed, mode?)),
    }
}

async fn connect_primary(address: &HostPort, url: &RedisUrl, endpoint: &Endpoint) -> Result<Connection, Fault> {
    let mut primary = Connection::open(address, url.uses_tls, endpoint).await?;
    if primary.log_in(&url.login).await? { Ok(primary) } else { Err(primary.denial(REJECTED)) }
}

impl Redis {
    /// Connects to every primary.
    pub(crate) async fn connect(url: &RedisUrl, endpoint: &Endpoint) -> Result<Self, Fault> {
        let (mut seed, mode) = connect_seed(url, endpoint).await?;
        let (primaries, topology) = match mode {
            Mode::Standalone => (vec![seed], Topology::Standalone),
            Mode::Sentinel => {
                let sentinel = Sentinel::ask(seed, url.primary.as_deref()).await?;
                (vec![connect_primary(&sentinel.primary, url, endpoint).await?], Topology::Monitored(sentinel))
            }
            Mode::Cluster => {
                let map = SlotMap::read(&mut seed).await?;
                let mut seed = Some(seed);
                let mut primaries = Vec::new();
                for member in &map.primaries {
                    primaries.push(match seed.take_if(|_| member.is_myself) {
                        Some(seed) => seed,
                        None => connect_primary(&member.address(url.uses_tls), url, endpoint).await?,
                    });
                }
                (primaries, Topology::Cluster(map))
            }
        };
        let mut redis = Self { primaries, topology, address: url.address.clone(), database: 0 };
        redis.confirm_topology().await?;
        Ok(redis)
    }

    /// Fails if a slot is migrating or has moved, or if a primary was replaced, since the connections were opened.
    pub(crate) async fn confirm_topology(&mut self) -> Result<(), Fault> {
        match &mut self.topology {
            Topology::Standalone => Ok(()),
            Topology::Monitored(sentinel) => sentinel.confirm().await,
            Topology::Cluster(map) => {
                let nodes = self.primaries.iter_mut().enumerate();
                try_join_all(nodes.map(|(at, node)| map.confirm(at, node))).await.map(drop)
            }
        }
    }

    fn owner_of(&self, key: &[u8]) -> usize {
        if let Topology::Cluster(map) = &self.topology { map.owner_of(key) } else { 0 }
    }

    pub(crate) fn primary_of(&mut self, key: &[u8]) -> &mut Connection {
        let owner = self.owner_of(key);
        &mut self.primaries[owner]
    }

    /// Returns one reply per command. Each must have a key, and those of one slot run in order.
    pub(crate) async fn pipeline(&mut self, commands: &[Command]) -> Result<Vec<Reply>, Fault> {
        let owners = Vec::from_iter(commands.iter().map(|command| self.owner_of(key_of(command))));
        let mut shares = vec![Vec::new(); self.primaries.len()];
        owners.iter().zip(commands).for_each(|(owner, command)| shares[*owner].push(command));
        let exchanges = self.primaries.iter_mut().zip(&shares).map(|(node, share)| node.pipeline(share));
        let mut replies = Vec::from_iter(try_join_all(exchanges).await?.into_iter().map(Vec::into_iter));
        Ok(owners.into_iter().map(|owner| replies[owner].next().expect("a node replies to each command")).collect())
    }

    /// Runs a command that has a key.
    pub(crate) async fn call(&mut self, command: Command) -> Result<Reply, Fault> {
        self.primary_of(key_of(&command)).call(command).await
    }

    /// Returns the reply of each primary.
    pub(crate) async fn broadcast(&mut self, command: Command) -> Result<Vec<Reply>, Fault> {
        try_join_all(self.primaries.iter_mut().map(|node| node.call(command.clone()))).await
    }

    /// Returns whether the database exists. Sends `SELECT` only for another one, since some services lack that command.
    pub(crate) async fn try_select(&mut self, database: u32) -> Result<bool, Fault> {
        if self.database == database {
            return Ok(true);
        }
        let replies = self.broadcast(vec!["SELECT".into(), word(database)]).await?;
        if replies.iter().all(|reply| reply.code() == Some(Code::Generic)) {
            return Ok(false);
        }
        if let Some(error) = replies.iter().find(|reply| reply.code().is_some()) {
            return Err(self.unexpected(error));
        }
        self.database = database;
        Ok(true)
    }

    pub(crate) async fn select(&mut self, database: u32) -> Result<(), Fault> {
        if self.try_select(database).await? {
            return Ok(());
        }
        let why = format!("it has no database {database}; use a server that has it, or end the URL with /0");
        Err(connection::denial(&self.address, &why))
    }

    /// One page of keys, and the next cursor unless it is the last.
    pub(crate) async fn scan(
        &mut self,
        ScanCursor { primary, position }: ScanCursor,
        pattern: &Bytes,
    ) -> Result<(Option<ScanCursor>, Vec<Reply>), Fault> {
        let position = position.unwrap_or("0".into());
        let scan = vec!["SCAN".into(), position, "MATCH".into(), pattern.clone(), "COUNT".into(), SCAN_KEYS.into()];
        let node = &mut self.primaries[primary];
        let (position, names) = scanned(node.call(scan).await?).map_err(|reply| node.unexpected(&reply))?;
        if let Topology::Cluster(map) = &self.topology
            && let Some(stray) = names.iter().filter_map(Reply::text).find(|name| map.owner_of(name) != primary)
        {
            let slot = slot_of(&stray);
            let owner = &map.primaries[map.owner_of(&stray)].id;
            let problem = format!("it has key {}, but not its slot", display::quoted(&stray));
            let remedy =
                format!("send it `CLUSTER SETSLOT {slot} IMPORTING {owner}`, and run `redis-cli --cluster fix`");
            self.confirm_topology().await?;
            return Err(self.primaries[primary].failure(&format!("{problem}; {remedy}")));
        }
        let primary = primary + usize::from(position.is_none());
        Ok(((primary < self.primaries.len()).then_some(ScanCursor { primary, position }), names))
    }

    pub(crate) fn failure(&self, why: &str) -> Fault {
        connection::failure(&self.address, why)
    }

    pub(crate) fn unexpected(&self, reply: &Reply) -> Fault {
        connection::unexpected(&self.address, reply)
    }

    /// The reply, unless its key or group has disappeared, or the key has changed its type.
    pub(crate) fn unless_gone(&self, reply: Reply) -> Result<Option<Reply>, Fault> {
        match reply {
            Reply::Null | Reply::Error(Code::Gone, _) => Ok(None),
            Reply::Error(..) => Err(self.unexpected(&reply)),
            _ => Ok(Some(reply)),
        }
    }
}
