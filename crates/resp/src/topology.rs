//! The commands of Sentinel, Cluster and replication. Every broker presents itself as the only primary, with all slots.
//! The others are its replicas and fellow sentinels, because many clients forget their seeds after the first discovery.

use bytes::Bytes;
use lockgate_wire::cache::MAX_KEY_BYTES;
use lockgate_wire::proto;

use crate::brokers::{self, Broker};
use crate::commands::{integer, unknown_subcommand};
use crate::io::Shared;
use crate::keyspace;
use crate::reply::{Failure, Replies};

const SLOTS: u16 = 16_384;
/// The service name in most configurations.
const DEFAULT_SERVICE: &str = "mymaster";

struct Primary {
    /// This one, and then the other running ones.
    brokers: Vec<Broker>,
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
    let primary = Primary { brokers: brokers::find(io, hello).await? };
    if let [subcommand, service] = arguments
        && crate::commands::is(subcommand, "get-master-addr-by-name")
    {
        io.with(|io| brokers::follow(io, service));
    }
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
    fn sentinel(&self, replies: &mut Replies, topic: &str, arguments: &[Bytes]) -> Result<(), Failure> {
        let (own, others) = self.brokers.split_first().expect("it includes this broker");
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"get-master-addr-by-name", [_]) => replies.strings(&[&own.host, &own.port.to_string()]),
            (b"master", [name]) => self.service(replies, name),
            (b"masters", []) => {
                let names = &[topic, DEFAULT_SERVICE][usize::from(topic == DEFAULT_SERVICE)..];
                replies.array(names.len());
                names.iter().for_each(|name| self.service(replies, name.as_bytes()));
            }
            (b"replicas" | b"slaves", [_]) => replies.array(0),
            (b"sentinels", [_]) => {
                replies.array(others.len());
                for Broker { id, host, port, .. } in others {
                    replies.map(5);
                    let texts = ["name", id, "ip", host, "port", &port.to_string(), "runid", id, "flags", "sentinel"];
                    texts.iter().for_each(|text| replies.bulk(text));
                }
            }
            (b"myid", []) => replies.bulk(&own.id),
            _ => {
                let supported = "SENTINEL MASTERS and MYID, and with a name GET-MASTER-ADDR-BY-NAME, MASTER, REPLICAS \
                                 and SENTINELS";
                return Err(unknown_subcommand(arguments, supported));
            }
        }
        Ok(())
    }

    fn service(&self, replies: &mut Replies, name: &[u8]) {
        let own = &self.brokers[0];
        let fields: [[&str; 2]; 8] = [
            ["ip", &own.host],
            ["port", &own.port.to_string()],
            ["runid", &own.id],
            ["flags", "master"],
            ["role-reported", "master"],
            ["num-slaves", "0"],
            ["num-other-sentinels", &(self.brokers.len() - 1).to_string()],
            ["quorum", "1"],
        ];
        replies.map(1 + fields.len());
        replies.bulk("name");
        replies.bulk(name);
        fields.iter().flatten().for_each(|text| replies.bulk(text));
    }

    fn cluster(&self, replies: &mut Replies, arguments: &[Bytes]) -> Result<(), Failure> {
        let Broker { id, host, port, .. } = &self.brokers[0];
        let last = i64::from(SLOTS - 1);
        let count = self.brokers.len();
        let replicas = self.brokers[1..]
            .iter()
            .map(|one| format!("{} {}:{}@0 slave {id} 0 0 1 connected", one.id, one.host, one.port));
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"slots", []) => {
                replies.array(1);
                replies.array(2 + count);
                replies.integer(0);
                replies.integer(last);
                for one in &self.brokers {
                    replies.array(3);
                    replies.bulk(&one.host);
                    replies.integer(one.port.into());
                    replies.bulk(&one.id);
                }
            }
            (b"shards", []) => self.shards(replies),
            (b"nodes", []) => {
                let others = String::from_iter(replicas.map(|line| line + "\n"));
                replies.text(&format!("{id} {host}:{port}@0 myself,master - 0 0 1 connected 0-{last}\n{others}"));
            }
            (b"info", []) => replies.text(&format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
                 cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\ncluster_size:1\r\n\
                 cluster_current_epoch:1\r\ncluster_my_epoch:1\r\n"
            )),
            (b"myid" | b"myshardid", []) => replies.bulk(id),
            (b"keyslot", [key]) => replies.integer(slot(key)?.into()),
            (b"replicas" | b"slaves", [_]) => replies.strings(&Vec::from_iter(replicas)),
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
        replies.array(self.brokers.len());
        for (at, Broker { id, host, port, .. }) in self.brokers.iter().enumerate() {
            replies.map(7);
            let role = if at == 0 { "master" } else { "replica" };
            let texts = ["id", id, "ip", host, "endpoint", host, "role", role, "health", "online"];
            texts.iter().for_each(|text| replies.bulk(text));
            for (name, number) in [("port", *port), ("replication-offset", 0)] {
                replies.bulk(name);
                replies.integer(number.into());
            }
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
