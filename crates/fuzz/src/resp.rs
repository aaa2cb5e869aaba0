//! Redis commands: whatever the bytes are, a connection ends with its input, and its replies and operations do not
//! depend on how the bytes were split. The engine is a stand-in that finds a cache and lets everything succeed.

use std::time::Duration;

use bytes::Bytes;
use lockgate_resp::{Connection, Environment, Interpreter};
use lockgate_wire::proto::{self, CacheOp, CacheResult};
use lockgate_wire::transaction::{self, Keyspace};
use lockgate_wire::typed::{Request, Response};
use lockgate_wire::{Error, ErrorKind, MonoTime, Now, WallMs};

use crate::stand_in::empty_response;

const MAX_COMMAND_BYTES: u32 = 1 << 16;

pub(crate) fn run(bytes: &[u8]) {
    let step = bytes.last().map_or(1, |last| usize::from(last % 16) + 1);
    assert_eq!(serve(bytes, bytes.len().max(1)), serve(bytes, step));
}

/// Returns the replies and the operations.
fn serve(bytes: &[u8], step: usize) -> (Vec<u8>, Vec<CacheOp>) {
    let now = Now { mono: MonoTime::default(), wall: WallMs(1_000) };
    let mut connection =
        Connection::new(Environment { topic: "cache".into(), writer_id: 1, scripts: Default::default() }, now);
    let (mut pieces, mut replies, mut ops, mut has_ended) = (bytes.chunks(step), Vec::new(), Vec::new(), false);
    while connection.end().is_none() {
        connection.poll(now, MAX_COMMAND_BYTES);
        let mut is_idle = connection.end().is_none();
        while let Some((id, request)) = connection.next_request() {
            connection.responded(id, succeed(request, &mut ops));
            is_idle = false;
        }
        while let Some(response) = connection.next_response() {
            replies.extend_from_slice(&response.head);
            connection.written(response.size(), now.mono);
            is_idle = false;
        }
        if is_idle {
            assert!(connection.may_read() && !has_ended, "the connection is stuck");
            match pieces.next() {
                Some(piece) => connection.received(Bytes::copy_from_slice(piece), now.mono),
                None => {
                    connection.input_ended();
                    has_ended = true;
                }
            }
        }
    }
    assert!(replies.is_empty() || replies.ends_with(b"\r\n"));
    (replies, ops)
}

/// Every key has the value 1. It records the operations.
#[derive(Default)]
struct Ones(Vec<CacheOp>);

impl Keyspace for Ones {
    fn execute(&mut self, op: CacheOp) -> Result<CacheResult, Error> {
        assert!(op.element_op.as_ref().is_none_or(|element_op| element_op.is_valid(&op.value)), "{op:?}");
        // Only a wave chains them, since a block is atomic anyway.
        self.0.push(CacheOp { with_next: false, ..op });
        Ok(CacheResult { existed: true, ttl_ms: Some(1), value: "1".into(), number: Some(1), ..Default::default() })
    }

    fn keys(&mut self, _: &[u8]) -> Result<Vec<Bytes>, Error> {
        Ok(vec!["user:[1]".into()])
    }

    fn scan(&mut self, _: &proto::ScanCache) -> Result<proto::ScanCacheOk, Error> {
        let keys = self.keys(b"")?.into_iter().map(|key| proto::CacheKey { key, ..Default::default() }).collect();
        Ok(proto::ScanCacheOk { keys, ..Default::default() })
    }

    fn count(&mut self, _: u32) -> Result<u64, Error> {
        Ok(1)
    }

    fn publish(&mut self, _: proto::ChannelMessage) -> Result<u32, Error> {
        Ok(0)
    }

    fn wall_ms(&self) -> i64 {
        1_000
    }
}

fn succeed(request: Request, ops: &mut Vec<CacheOp>) -> Result<Response, Error> {
    Ok(match request {
        Request::Topology(_) => {
            let (kind, partitions) = (proto::TopicKind::Cache as i32, vec![proto::PartitionTopology::default()]);
            let topics = vec![proto::TopicTopology { topic_id: 1, kind, partitions, ..Default::default() }];
            Response::from(proto::TopologyOk { topics, ..Default::default() })
        }
        Request::Cache(body) => {
            // Only a prefix is executed, as when values fill a response.
            let mut keys = Ones::default();
            let results = body.ops.into_iter().take(3).map(|op| keys.execute(op)).collect::<Result<_, Error>>()?;
            ops.extend(keys.0);
            Response::from(proto::CacheOk { results })
        }
        Request::CacheTransaction(body) => {
            let run = |block: &Bytes| {
                let mut keys = Ones::default();
                let outcome =
                    transaction::Interpreter::run(&mut Interpreter::new(Duration::default), &body, block, &mut keys);
                assert!(outcome.iter().flatten().all(|reply| reply.ends_with(b"\r\n")));
                let mut replies = outcome.unwrap_or_default();
                let name = block.split(|byte| *byte == b'\n').nth(2).unwrap_or_default().to_ascii_lowercase();
                // A single command must do the same as in a wave. A script can use addresses, which differ between runs.
                if replies.len() == 1 && !name.starts_with(b"eval") {
                    ops.extend(keys.0);
                } else {
                    replies.fill("+OK\r\n".into());
                }
                proto::BlockResult { replies, ..Default::default() }
            };
            Response::from(proto::CacheTransactionOk {
                results: body.blocks.iter().map(run).collect(),
                watches: body.watches.clone(),
            })
        }
        // The input may end during a wait, so no reply can follow one.
        Request::AwaitKeys(_) | Request::Listen(_) => return Err(Error::new(ErrorKind::NotSupported, "no waiting")),
        Request::Broadcast(body) => Response::from(proto::BroadcastOk { receivers: vec![0; body.messages.len()] }),
        Request::ScanCache(_) => {
            let keys = vec![proto::CacheKey { key: "user:[1]".into(), ..Default::default() }];
            Response::from(proto::ScanCacheOk { keys, ..Default::default() })
        }
        _ => empty_response(&request),
    })
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let scripts = [
        "HELLO 3 AUTH ann:shop secret SETNAME me\nCLIENT GETNAME\nSELECT 0\nINFO\nCOMMAND INFO get x\nQUIT\n",
        "SET k v NX GET PX 100\nGETEX k EXAT 5\nMSET a 1 b 2\nMGET a b c d e\nDEL a b\nTTL k\nPING\n",
        "INCRBY n -5\nDECRBY n 9\nINCRBYFLOAT n 1e3\nPEXPIREAT n 7 XX GT\nPERSIST n\nSETEX k 1 \"a\\x41\"\n",
        "SCAN 0 MATCH u*[^a-c]\\[?] COUNT 5 TYPE string\nDBSIZE\nMULTI\nGET k\nEXEC\nAUTH lg_k_s\n",
        "SELECT 1\nWATCH a\nMULTI\nRENAME a b\nMSETNX a 1\nKEYS u*\nEXEC\nFLUSHDB\nSCRIPT LOAD return\n",
        "HSET h a 1\nHSCAN h 0 MATCH a* COUNT 3\nLPOS l a RANK -1 COUNT 0\nLMPOP 2 a b LEFT COUNT 2\nSPOP s 2\n",
        "ZADD z GT CH 1e3 a\nZRANGE z (1 +inf BYSCORE LIMIT 0 1\nZUNIONSTORE d 2 a b WEIGHTS 1 2 AGGREGATE MAX\n",
        "SETBIT b 9 1\nBITPOS b 0 1 -1 BIT\nBITFIELD b OVERFLOW SAT INCRBY i5 #2 9\nCOPY a b DB 1\nPUBLISH c m\n",
        "EVAL return{redis.call(unpack(ARGV))} 0 GET k\nEVAL return{string.gsub(unpack(ARGV))} 0 a(b) (%a-)%b() %1\n",
        "EVAL return(cjson.encode(cjson.decode(ARGV[1]))) 0 [1e3,{\"a\\u00e9\":null}]\n",
    ];
    let array = |line: &str| {
        let words = line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect::<Vec<_>>();
        format!("*{}\r\n{}", words.len(), words.concat())
    };
    let forms = scripts.into_iter().flat_map(|script| [script.to_owned(), script.lines().map(array).collect()]);
    forms.map(String::into_bytes).collect()
}
