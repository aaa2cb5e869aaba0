//! Commands and snapshots of the catalog: any that decode are applied or refused without harm, and a catalog that came to
//! life is the one that its snapshot gives back.

use std::collections::BTreeMap;

use lockgate_catalog::change::{
    ClusterChange, Founders, IntentChange, PartitionChange, Registration, ReplicationChange, StateChange, Step,
};
use lockgate_catalog::node::{NodeIntent, NodeProfile, NodeState};
use lockgate_catalog::planner::{self, Observations, Policy};
use lockgate_catalog::{Catalog, Command, NodeView, TopicKind};
use lockgate_wire::{LogIndex, NodeId, Offset, TopicId, Uid, WallMs};

pub(crate) fn run(bytes: &[u8]) {
    if let Ok(catalog) = Catalog::restore(bytes) {
        survives(&catalog);
        apply_some(catalog, &seed_commands());
    }
    // Commands, each behind its length.
    let (mut commands, mut rest) = (Vec::new(), bytes);
    while let Some((len, behind)) = rest.split_first() {
        let (command, behind) = behind.split_at(behind.len().min(usize::from(*len)));
        commands.extend(Command::decode(command));
        rest = behind;
    }
    for command in &commands {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(command));
    }
    apply_some(Catalog::default(), &commands);
}

fn apply_some(mut catalog: Catalog, commands: &[Command]) {
    for command in commands {
        let Some(next) = catalog.applied().0.checked_add(1).filter(|next| *next < u64::MAX / 2) else { return };
        let before = catalog.view();
        if catalog.apply(LogIndex(next), command).is_err() {
            assert!(catalog.view() == before, "a refused command changed something");
        }
    }
    // Two rounds of steps complete a move.
    for round in 0..3 {
        let Some(next) = catalog.applied().0.checked_add(1) else { break };
        let _ = catalog.apply(LogIndex(next), &next_steps(&catalog, round == 0));
    }
    survives(&catalog);
}

/// The planner's changes, or the next phase of every move.
fn next_steps(catalog: &Catalog, plans: bool) -> Command {
    let (view, policy) = (catalog.view(), Policy { balances: true, is_paused: false, max_moves_per_node: 2 });
    let moving = view.assignments().filter(|assignment| assignment.movement.is_some());
    let changes = if plans {
        planner::plan(&view, &policy, &Observations::default()).changes
    } else {
        moving.map(|assignment| PartitionChange::new(assignment, Step::Advance(()))).collect()
    };
    Command::ChangeCluster { change: ClusterChange::of_partitions(changes), time: WallMs(0) }
}

fn survives(catalog: &Catalog) {
    let snapshot = catalog.snapshot();
    let again = Catalog::restore(&snapshot).expect("a catalog's own snapshot is good");
    assert!(again == *catalog, "a snapshot gives back another catalog");
    assert_eq!(again.snapshot(), snapshot);
}

fn seed_commands() -> Vec<Command> {
    let time = WallMs(1_700_000_000_000);
    let settings = BTreeMap::from([("retention_ms".to_owned(), "60000".to_owned())]);
    let (kind, node) = (TopicKind::Stream, NodeId(1));
    let create = |name: &str, partitions: u32| Command::CreateTopic {
        name: name.into(),
        kind,
        partitions,
        replication_factor: 1,
        settings: settings.clone(),
        placement: vec![vec![node]; partitions as usize],
        time,
        is_manual: false,
    };
    let cluster = |change| Command::ChangeCluster { change, time };
    let register = |id: u8| {
        let profile = NodeProfile { peer_address: format!("n{id}:1"), weight: 50, ..NodeProfile::default() };
        let own = NodeView { disk: Uid([id; 16]), incarnation: 1, profile, ..NodeView::default() };
        cluster(ClusterChange::Register(Box::new(Registration::new(NodeId(id.into()), &own))))
    };
    vec![
        Command::InitCluster { cluster_id: Uid([3; 16]), node, defaults_version: 0, time },
        create("a", 1),
        create("tenant/space/b", 3),
        Command::AlterTopic { name: "a".into(), set: settings.clone(), if_version: Some(2), time },
        Command::DeleteTopic { name: "a".into(), time },
        create("a", 2),
        Command::AllocateProducerIds { count: 1000, time },
        Command::ChangeSettings { set: settings.clone(), if_version: None, time },
        Command::AddPartitions { name: "a".into(), partitions: 3, placement: vec![vec![node]], time, is_manual: false },
        Command::OpenPartitions { topic: TopicId(3), version: 2, fences: vec![Offset(7), Offset(0)], time },
        Command::FinalizeFeatures { features: 1, defaults_version: 0, time },
        Command::RegisterNode {
            is_private: true,
            node: NodeId(2),
            disk: Uid([2; 16]),
            incarnation: 1,
            start: 1,
            listeners: BTreeMap::new(),
            zone: "a".into(),
            time,
        },
        Command::ReplaceNode { node: NodeId(2), time },
        cluster(ClusterChange::Enable(Founders { nodes: vec![1] })),
        register(3),
        register(4),
        cluster(ClusterChange::Promote(3)),
        cluster(ClusterChange::Demote(3)),
        cluster(ClusterChange::State(StateChange {
            node: 4,
            incarnation: 1,
            state: NodeState::Dead.into(),
            is_stopping: false,
        })),
        cluster(ClusterChange::Intent(IntentChange { node: 4, intent: NodeIntent::Remove.into() })),
        cluster(ClusterChange::Delete(4)),
        cluster(ClusterChange::Replication(ReplicationChange { topic: 2, replication_factor: 2 })),
        cluster(ClusterChange::RecoverCatalog(1)),
    ]
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut catalog = Catalog::default();
    let mut snapshots = Vec::new();
    let mut log = Vec::new();
    let (mut fixed, mut rounds) = (seed_commands().into_iter(), [true, false].into_iter());
    while let Some(command) = fixed.next().or_else(|| rounds.next().map(|plans| next_steps(&catalog, plans))) {
        let _ = catalog.apply(LogIndex(catalog.applied().0 + 1), &command);
        snapshots.push(catalog.snapshot().to_vec());
        let bytes = command.encode();
        log.push(u8::try_from(bytes.len()).unwrap());
        log.extend(bytes);
    }
    snapshots.push(log);
    snapshots
}
