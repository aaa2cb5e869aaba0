//! A cluster around a core: brokers at the addresses `n1:1`, `n2:2` and so on, who leads what, and who is dead.

use std::collections::BTreeSet;

use super::*;

/// See the module. Greets every connection and tells the topology; everything else is the test's.
pub(super) struct Nodes {
    pub(super) world: World,
    pub(super) version: u64,
    pub(super) cluster: &'static [u8],
    /// The leader of each partition of the one topic; 0 is none.
    pub(super) leaders: Vec<u32>,
    /// The broker that serves readers in the client's zone; 0 is none.
    pub(super) zone_reader: u32,
    pub(super) count: u32,
    pub(super) dead: BTreeSet<u32>,
    /// What those tell that hear nothing new.
    pub(super) cut_off: BTreeMap<u32, proto::TopologyOk>,
    /// The newest connection to each.
    pub(super) links: BTreeMap<u32, LinkId>,
    /// Who is behind each connection that there ever was.
    pub(super) behind: BTreeMap<LinkId, u32>,
    /// The session that each Hello showed, with the node that got it.
    pub(super) shown: Vec<(u32, Option<u64>)>,
    /// Every address that was dialled.
    pub(super) dialled: Vec<String>,
}

/// Where a broker is.
pub(super) fn address(node: u32) -> String {
    format!("n{node}:{node}")
}

impl Nodes {
    /// So many brokers and a client that knows the first, and has a connection to it.
    pub(super) fn new(count: u32, leaders: &[u32]) -> Self {
        Self::with_seeds(&["n1:1"], count, leaders)
    }

    pub(super) fn with_seeds(seeds: &[&str], count: u32, leaders: &[u32]) -> Self {
        let mut nodes = Self {
            world: World::new(seeds),
            version: 1,
            cluster: b"one",
            leaders: leaders.to_vec(),
            zone_reader: 0,
            count,
            dead: BTreeSet::new(),
            cut_off: BTreeMap::new(),
            links: BTreeMap::new(),
            behind: BTreeMap::new(),
            shown: Vec::new(),
            dialled: Vec::new(),
        };
        nodes.settle();
        nodes
    }

    /// What a broker tells of the topic and the others. Its own address it leaves out.
    pub(super) fn topology(&self, at: u32) -> proto::TopologyOk {
        let endpoints = |node: u32| if node == at || node == 0 { vec![] } else { vec![address(node)] };
        let partition = |(partition, leader): (u32, &u32)| proto::PartitionTopology {
            partition,
            leader_node: *leader,
            endpoints: endpoints(*leader),
            read_node: self.zone_reader,
            read_endpoints: endpoints(self.zone_reader),
            ..Default::default()
        };
        let topic = proto::TopicTopology {
            name: topic(1).name,
            topic_id: topic(1).id.0,
            partitioning_version: 1,
            max_batch_bytes: topic(1).max_batch_bytes,
            partitions: (0..).zip(&self.leaders).map(partition).collect(),
            ..Default::default()
        };
        let brokers =
            (1..=self.count).map(|node_id| proto::Broker { node_id, endpoints: endpoints(node_id) }).collect();
        proto::TopologyOk { version: self.version, brokers, topics: vec![topic] }
    }

    /// A broker tells of new leaders by itself.
    pub(super) fn push(&mut self, from: u32) {
        let proto::TopologyOk { version, brokers, topics } = self.topology(from);
        let link = self.links[&from];
        self.world.push(link, &proto::TopologyUpdate { version, brokers, topics }, vec![]);
    }

    /// The leader of a partition is another one. Nobody is told.
    pub(super) fn lead(&mut self, partition: usize, node: u32) {
        self.leaders[partition] = node;
        self.version += 1;
    }

    /// Dies, with its connections.
    pub(super) fn kill(&mut self, node: u32) {
        self.dead.insert(node);
        self.links.remove(&node);
        for link in self.open().into_iter().filter(|link| self.behind[link] == node).collect::<Vec<_>>() {
            self.world.input(Input::Disconnected { link, reason: "cut".into() });
        }
    }

    /// The connections that count.
    fn open(&self) -> Vec<LinkId> {
        let brokers = &self.world.core.context.brokers;
        self.behind.keys().copied().filter(|link| brokers.way_of(*link).is_some()).collect()
    }

    /// Greets who dials and answers who asks for the topology, until nobody does at this moment.
    pub(super) fn settle(&mut self) {
        loop {
            self.world.advance(0);
            if let Some((link, to)) = self.world.dials.pop() {
                self.dialled.push(to.to_string());
                self.greet(link, &to);
                continue;
            }
            let is_topology = |(_, frame): &(LinkId, Frame)| frame.op() == Some(Op::Topology);
            let Some(at) = self.world.sent.iter().position(is_topology) else { return };
            let (link, frame) = self.world.sent.remove(at).unwrap();
            if let Some(node) = self.node_of(link) {
                let told = self.cut_off.get(&node).cloned().unwrap_or_else(|| self.topology(node));
                self.world.answer(link, frame.request_id, &told);
            }
        }
    }

    fn greet(&mut self, link: LinkId, to: &HostPort) {
        let node = u32::from(to.port);
        let is_there = to.to_string() == address(node) && node <= self.count && !self.dead.contains(&node);
        if !is_there {
            return self.world.input(Input::DialFailed { link, reason: "refused".into() });
        }
        self.world.input(Input::Connected { link });
        let (_, hello) = self.world.sent.pop_back().expect("Hello");
        self.behind.insert(link, node);
        let shown = hello.message::<proto::Hello>().unwrap().resume;
        self.shown.push((node, shown.map(|shown| shown.session_id)));
        let cluster_id = self.cluster.into();
        let ok =
            proto::HelloOk { session_id: link.0, node_id: node, cluster_id, heartbeat_ms: 5_000, ..Default::default() };
        self.world.answer(link, hello.request_id, &ok);
        if self.open().contains(&link) {
            self.links.insert(node, link);
        }
    }

    pub(super) fn node_of(&self, link: LinkId) -> Option<u32> {
        self.behind.get(&link).copied()
    }

    /// Lets time pass in small steps, with signs of life from everybody.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(50) {
            self.world.advance(50);
            for link in self.open() {
                self.world.push(link, &proto::Ping {}, vec![]);
            }
            self.settle();
        }
    }

    /// The frames of an operation that were sent and not looked at, with the broker that has them. Others are dropped.
    pub(super) fn sent(&mut self, op: Op) -> Vec<(u32, Frame)> {
        self.settle();
        let sent = std::mem::take(&mut self.world.sent).into_iter().filter(|(_, frame)| frame.op() == Some(op));
        sent.filter_map(|(link, frame)| Some((self.node_of(link)?, frame))).collect()
    }

    /// The one frame of this operation, and who has it.
    pub(super) fn one_sent(&mut self, op: Op) -> (u32, Frame) {
        let mut sent = self.sent(op);
        assert_eq!(sent.len(), 1, "{sent:?}");
        sent.remove(0)
    }

    pub(super) fn answer<B: Body>(&mut self, node: u32, request: &Frame, body: &B) {
        let link = self.links[&node];
        self.world.answer(link, request.request_id, body);
    }

    /// Says that the leader is elsewhere.
    pub(super) fn send_on(&mut self, node: u32, request: &Frame, to: &str) {
        let mut error = error(ErrorKind::NotLeader);
        error.details.leader_address = Some(to.into());
        let link = self.links[&node];
        self.world.refuse(link, request, &error);
    }
}
