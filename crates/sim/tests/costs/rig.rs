//! A standalone node with two shards and the production frontends. Its I/O completes at once and its clock does not
//! advance, so the same requests always cost the same.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use allocation_counter::opt_out;
use bytes::{Bytes, BytesMut};
use lockgate_engine::limits::Limits;
use lockgate_engine::{
    AccessSettings, Input, JournalSettings, NodeConfig, Output, ResumeKey, ScrubSettings, Shard, recover, shard_of,
};
use lockgate_sim::frontends::{Frontends, Process, Protocol};
use lockgate_sim::oracle::interpreter;
use lockgate_storage::disk::memory::MemoryDisk;
use lockgate_translators::Engine;
use lockgate_wire::op::Body;
use lockgate_wire::{ConnectionId, Frame, FrameKind, MonoTime, NodeId, Now, OutFrame, ShardId, Uid, WallMs, proto};

const SHARDS: u16 = 2;
const NOW: Now = Now { mono: MonoTime(1_000_000_000), wall: WallMs(1_700_000_000_000) };

/// What the node has asked of its server.
#[derive(Clone, Copy, Default)]
pub(crate) struct Io {
    pub(crate) syncs: u64,
    pub(crate) journal_bytes: u64,
    pub(crate) mesh_frames: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Client {
    shard: usize,
    id: ConnectionId,
}

pub(crate) struct Rig {
    disk: MemoryDisk,
    shards: Vec<(Shard, Frontends)>,
    /// Each shard's outputs that its frontends have not seen yet.
    outputs: Vec<Vec<Output>>,
    inputs: VecDeque<(usize, Input)>,
    connections: u64,
    /// What the node has sent to any client.
    pub(crate) received: BytesMut,
    pub(crate) io: Io,
}

fn config() -> NodeConfig {
    NodeConfig {
        node: NodeId(1),
        cluster: Uid([7; 16]),
        shards: SHARDS,
        journals: 0,
        incarnation: 1,
        boot: 0,
        journal: JournalSettings { file_bytes: 16 << 20, allocates_on_demand: false, ..JournalSettings::default() },
        scrub: ScrubSettings::default(),
        limits: Limits::default(),
        resume_key: ResumeKey::new([7; 32]),
        access: AccessSettings::default(),
        peers: None,
        version: "test".into(),
        log_level: "info",
        pre_drain_ms: 0,
        origins: BTreeMap::new(),
    }
}

impl Rig {
    pub(crate) fn start() -> Self {
        let (disk, config) = (MemoryDisk::new(), Arc::new(config()));
        let memory = lockgate_engine::NodeMemory::default();
        let process = Process::new(config.node);
        let mut outputs = Vec::from_iter((0..SHARDS).map(|_| Vec::new()));
        let start = |(id, out): (ShardId, &mut Vec<Output>)| {
            let shard = Shard::start(config.clone(), id, recover(&disk, &config, id, &memory).unwrap(), 1, NOW, out);
            (shard.with_interpreter(interpreter()), Frontends::new(process.clone()))
        };
        let shards = (0..SHARDS).map(ShardId).zip(&mut outputs).map(start).collect();
        let (inputs, received, io) = Default::default();
        let mut rig = Self { disk, shards, outputs, inputs, connections: 0, received, io };
        rig.run();
        rig
    }

    /// The shard of a topic's first partition.
    pub(crate) fn shard_of(&self, topic: &str) -> usize {
        let topic = self.shards[0].0.view().topics().find(|one| one.name.rsplit('/').next() == Some(topic)).unwrap();
        shard_of(topic.partitions[0].partition, SHARDS).0.into()
    }

    pub(crate) fn create_topic(&mut self, name: &str, kind: proto::TopicKind) {
        let client = self.open(0);
        self.request(client, &proto::Hello::default());
        self.request(client, &proto::CreateTopic { name: name.into(), kind: kind.into(), ..Default::default() });
        self.received.clear();
    }

    pub(crate) fn connect(&mut self, protocol: Protocol, shard: usize) -> Client {
        let client = self.open(shard);
        self.with(shard, |frontends, engine| frontends.attach(client.id, protocol, client.id.0, engine));
        self.run();
        client
    }

    /// Sends a client's bytes, and works until the node is idle.
    pub(crate) fn send(&mut self, client: Client, bytes: &[u8]) {
        let mut unread = BytesMut::new();
        opt_out(|| unread.extend_from_slice(bytes));
        while !unread.is_empty() {
            self.with(client.shard, |frontends, engine| _ = frontends.read(client.id, &mut unread, engine));
            self.run();
        }
    }

    /// Sends one request from each client within one round, and works until the node is idle.
    pub(crate) fn send_together(&mut self, clients: &[Client], bytes: &[u8]) {
        for client in clients {
            let mut unread = BytesMut::from(bytes);
            self.with(client.shard, |frontends, engine| _ = frontends.read(client.id, &mut unread, engine));
        }
        self.run();
    }

    fn open(&mut self, shard: usize) -> Client {
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        let (peer, endpoints, listener) = ("test:1".into(), Arc::default(), "".into());
        self.inputs.push_back((shard, Input::ConnectionOpened { connection, peer, endpoints, listener }));
        self.run();
        Client { shard, id: connection }
    }

    fn request(&mut self, client: Client, body: &impl Body) {
        let mut bytes = BytesMut::from(&OutFrame::new(FrameKind::Request, 1, body, Vec::<Bytes>::new()).to_bytes()[..]);
        let frame = Frame::decode(&mut bytes, u32::MAX).unwrap().unwrap();
        self.inputs.push_back((client.shard, Input::FrameReceived { connection: client.id, frame }));
        self.run();
    }

    fn with(&mut self, number: usize, act: impl FnOnce(&mut Frontends, &mut Engine<'_>)) {
        let (shard, frontends) = &mut self.shards[number];
        act(frontends, &mut Engine { shard, now: NOW, out: &mut self.outputs[number] });
    }

    /// As in the server, a shard has a round only if it has work.
    fn run(&mut self) {
        let mut is_due = [true; SHARDS as usize];
        while is_due.contains(&true) {
            for (number, is_due) in is_due.iter_mut().enumerate() {
                *is_due = *is_due && self.round(number);
            }
            while let Some((number, input)) = self.inputs.pop_front() {
                self.with(number, |frontends, engine| frontends.handle(input, engine));
                is_due[number] = true;
            }
        }
    }

    /// Returns whether the shard needs another round.
    fn round(&mut self, number: usize) -> bool {
        self.with(number, |frontends, engine| {
            engine.shard.finish_round(NOW, engine.out);
            frontends.run(engine);
        });
        let mut outputs = std::mem::take(&mut self.outputs[number]);
        for output in outputs.drain(..) {
            match output {
                Output::Job(job) => {
                    let result = self.shards[number].0.run_job(job);
                    opt_out(|| self.inputs.extend(result.map(|result| (number, Input::JobDone(result)))));
                }
                output => opt_out(|| self.execute(number, output)),
            }
        }
        self.outputs[number] = outputs;
        let (shard, frontends) = &self.shards[number];
        frontends.has_work() || shard.next_deadline().is_some_and(|at| at <= NOW.mono)
    }

    fn execute(&mut self, number: usize, output: Output) {
        let input = match output {
            Output::Send { connection, frame } => {
                self.received.extend_from_slice(&frame.to_bytes());
                Input::Written { connection, bytes: frame.size() }
            }
            Output::Mesh { to, frame } => {
                self.io.mesh_frames += 1;
                return self.inputs.push_back((to.0.into(), Input::Mesh { from: ShardId(number as u16), frame }));
            }
            Output::Journal(write) => {
                self.io.syncs += u64::from(write.sync);
                self.io.journal_bytes += write.bytes as u64;
                Input::JournalWritten {
                    journal: write.kind,
                    offset: write.offset,
                    result: write.execute(&self.disk),
                    device_us: None,
                }
            }
            Output::File { token, op, .. } => Input::FileDone { token, result: op.execute(&self.disk) },
            Output::View(view) => return self.inputs.push_back((1 - number, Input::View(view))),
            Output::Close { .. } => panic!("the node closed a connection"),
            _ => return,
        };
        self.inputs.push_back((number, input));
    }
}
