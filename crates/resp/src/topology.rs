//! The commands of Sentinel, Cluster and replication. Every broker presents itself as the only primary, with all slots.

use std::net::SocketAddr;

use bytes::Bytes;
use lockgate_wire::cache::MAX_KEY_BYTES;
use lockgate_wire::{HostPort, proto};

use crate::commands::{integer, unknown_subcommand};
use crate::io::Shared;
use crate::keyspace;
use crate::reply::{Failure, Replies};

const SLOTS: u16 = 16_384;
/// The service name in most configurations.
const DEFAULT_SERVICE: &str = "mymaster";

struct Primary {
    /// The same on every broker, so that a client with several seeds sees one node.
    id: String,
    host: String,
    port: u16,
}

/// SENTINEL or CLUSTER. `cache` is the cache's full name.
pub(crate) async fn discover(
    io: &Shared,
    hello: &proto::HelloOk,
    cache: &str,
    command: &str,
    arguments: &[Bytes],
) -> Result<(), Failure> {
    if io.with(|io| io.client.detects(command)) {
        // The probe is routine, so the error is not counted.
        let message = format!("This instance has {command} support disabled for this library; use its standalone mode");
        io.reply(|replies| replies.error(&message.into()));
        return Ok(());
    }
    if is_unready(io, cache).await {
        let code = if command == "cluster" { "CLUSTERDOWN" } else { "ERR" };
        return Err(Failure(format!("{code} this broker is not ready (see /v1/system/ready); ask another one")));
    }
    let topic = cache.rsplit('/').next().unwrap_or(cache);
    let primary = Primary::find(io, hello).await?;
    io.with(|io| match command {
        "cluster" => primary.cluster(&mut io.replies, arguments),
        _ => primary.sentinel(&mut io.replies, topic, arguments),
    })
}

/// A login without access to a cache cannot tell, and has nothing to fail over.
async fn is_unready(io: &Shared, cache: &str) -> bool {
    let Some(topic) = keyspace::find(io, cache).await.ok().filter(keyspace::Topic::exists) else { return false };
    let report = io.call::<proto::InspectNodeOk>(proto::InspectNode { cache_id: topic.id, ..Default::default() }).await;
    report.ok().and_then(|report| report.cache).is_some_and(|cache| cache.is_unready)
}

impl Primary {
    /// Its address is the first that the listener advertises, or else the one that the client has reached.
    async fn find(io: &Shared, hello: &proto::HelloOk) -> Result<Self, Failure> {
        let topology: proto::TopologyOk = io.call(proto::Topology::default()).await?;
        let own = topology.brokers.iter().find(|broker| broker.node_id == hello.node_id);
        let advertised = own.and_then(|own| HostPort::parse(own.endpoints.first()?).ok());
        let reached = io.with(|io| io.addresses[1].parse::<SocketAddr>().ok());
        let reached = reached.map(|local| HostPort { host: local.ip().to_canonical().to_string(), port: local.port() });
        let HostPort { host, port } =
            advertised.or(reached).ok_or("this broker's address is unknown; set broker.advertise")?;
        let id = hello.cluster_id.iter().fold(0_u128, |id, byte| id << 8 | u128::from(*byte));
        Ok(Self { id: format!("{id:040x}"), host, port })
    }

    fn sentinel(&self, replies: &mut Replies, topic: &str, arguments: &[Bytes]) -> Result<(), Failure> {
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"get-master-addr-by-name", [_]) => replies.strings(&[&self.host, &self.port.to_string()]),
            (b"master", [name]) => self.service(replies, name),
            (b"masters", []) => {
                let names = &[topic, DEFAULT_SERVICE][usize::from(topic == DEFAULT_SERVICE)..];
                replies.array(names.len());
                names.iter().for_each(|name| self.service(replies, name.as_bytes()));
            }
            (b"replicas" | b"slaves" | b"sentinels", [_]) => replies.array(0),
            (b"myid", []) => replies.bulk(&self.id),
            _ => {
                let supported = "SENTINEL MASTERS and MYID, and with a name GET-MASTER-ADDR-BY-NAME, MASTER, REPLICAS \
                                 and SENTINELS";
                return Err(unknown_subcommand(arguments, supported));
            }
        }
        Ok(())
    }

    fn service(&self, replies: &mut Replies, name: &[u8]) {
        let fields: [[&str; 2]; 8] = [
            ["ip", &self.host],
            ["port", &self.port.to_string()],
            ["runid", &self.id],
            ["flags", "master"],
            ["role-reported", "master"],
            ["num-slaves", "0"],
            ["num-other-sentinels", "0"],
            ["quorum", "1"],
        ];
        replies.map(1 + fields.len());
        replies.bulk("name");
        replies.bulk(name);
        fields.iter().flatten().for_each(|text| replies.bulk(text));
    }

    fn cluster(&self, replies: &mut Replies, arguments: &[Bytes]) -> Result<(), Failure> {
        let (Self { id, host, port }, last) = (self, i64::from(SLOTS - 1));
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"slots", []) => {
                replies.array(1);
                replies.array(3);
                replies.integer(0);
                replies.integer(last);
                replies.array(3);
                replies.bulk(host);
                replies.integer((*port).into());
                replies.bulk(id);
            }
            (b"shards", []) => self.shards(replies),
            (b"nodes", []) => replies.text(&format!("{id} {host}:{port}@0 myself,master - 0 0 1 connected 0-{last}\n")),
            (b"info", []) => replies.text(&format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
                 cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:1\r\ncluster_size:1\r\n\
                 cluster_current_epoch:1\r\ncluster_my_epoch:1\r\n"
            )),
            (b"myid" | b"myshardid", []) => replies.bulk(id),
            (b"keyslot", [key]) => replies.integer(slot(key)?.into()),
            (b"replicas" | b"slaves", [_]) => replies.array(0),
            _ => {
                let supported = "CLUSTER SLOTS, SHARDS, NODES, INFO, MYID, MYSHARDID, KEYSLOT key and REPLICAS id";
                return Err(unknown_subcommand(arguments, supported));
            }
        }
        Ok(())
    }

    fn shards(&self, replies: &mut Replies) {
        replies.array(1);
        replies.map(2);
        replies.bulk("slots");
        replies.array(2);
        replies.integer(0);
        replies.integer((SLOTS - 1).into());
        replies.bulk("nodes");
        replies.array(1);
        replies.map(7);
        let texts = ["id", &self.id, "ip", &self.host, "endpoint", &self.host, "role", "master", "health", "online"];
        texts.iter().for_each(|text| replies.bulk(text));
        for (name, number) in [("port", self.port), ("replication-offset", 0)] {
            replies.bulk(name);
            replies.integer(number.into());
        }
    }
}

/// The CRC-16/XMODEM of the key's hash tag. Slots have no bearing on partitions.
fn slot(key: &[u8]) -> Result<u16, Failure> {
    if key.len() > MAX_KEY_BYTES {
        return Err(format!("a key of {} bytes exceeds the limit of {MAX_KEY_BYTES}", key.len()).into());
    }
    let rest = key.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    let tag = rest.iter().position(|byte| *byte == b'}').filter(|end| *end > 0).map_or(key, |end| &rest[..end]);
    let shift = |crc: u16, _| (crc << 1) ^ ((crc >> 15) * 0x1021);
    Ok(tag.iter().fold(0, |crc: u16, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift)) % SLOTS)
}

pub(crate) fn role(replies: &mut Replies) {
    replies.array(3);
    replies.bulk("master");
    replies.integer(0);
    replies.array(0);
}

/// A write's reply has already waited for a majority. WAIT counts the followers in it, since others may lag.
pub(crate) async fn wait(io: &Shared, cache: &str, arguments: &[Bytes]) -> Result<(), Failure> {
    integer(&arguments[0])?;
    if integer(&arguments[1]).map_err(|_| "timeout is not an integer or out of range")? < 0 {
        return Err("timeout is negative".into());
    }
    let topic = keyspace::describe(io, cache).await?;
    let in_sync = topic.partitions.iter().map(|partition| partition.in_sync_nodes.len().saturating_sub(1)).min();
    io.reply(|replies| replies.integer(in_sync.unwrap_or(0).min(topic.replication_factor as usize / 2) as i64));
    Ok(())
}
