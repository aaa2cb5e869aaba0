//! The catalog during and after the restore of a cluster.

use std::sync::Arc;

use lockgate_backup::format::{PointName, Root};
use lockgate_catalog::access::{Access, Principal};
use lockgate_catalog::{Catalog, ClusterView, TopicView, archive};
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::{LogIndex, MonoTime, WallMs};
use prost::Message;

use super::*;

fn view(brokers: &mut Brokers) -> Arc<ClusterView> {
    brokers.cluster.node(0).shards[0].view().clone()
}

fn declaration() -> Change {
    let arguments = [("x-max-priority".to_owned(), 5.into())].into();
    Change::DeclareQueue(proto::AmqpQueue { name: "mail".into(), durable: true, arguments, ..Default::default() })
}

/// The stream `orders`, and the queue `mail` with a binding.
fn source() -> Brokers {
    let mut brokers = with_orders(Layout::Standalone, &[("retention_ms", "9d")], 3);
    let exchange =
        proto::AmqpExchange { name: "events".into(), kind: "fanout".into(), durable: true, ..Default::default() };
    let binding = proto::AmqpBinding { source: "events".into(), destination: "mail".into(), ..Default::default() };
    for change in [Change::DeclareExchange(exchange), declaration(), Change::Bind(binding)] {
        brokers.manage::<_, proto::ChangeAmqpOk>(&proto::ChangeAmqp::from(change)).unwrap();
    }
    brokers
}

#[test]
fn clients_wait_until_the_definitions_exist() {
    let mut brokers = source();
    brokers.back_up();
    let mut brokers = brokers.successor(Layout::Direct);
    let request = job(BackupAction::Restore);
    let client = brokers.connect_to(0);
    // The request has read the root before its entry commits. The restore then stalls on reading it again.
    (0..3).for_each(|node| brokers.cluster.node(node).hold_journal_of = Some(0));
    brokers.send(&client, &request, Bytes::new());
    brokers.advance(100);
    brokers.cluster.store.state().is_frozen = true;
    (0..3).for_each(|node| brokers.cluster.node(node).release());
    brokers.run_job(&request).unwrap();
    for node in 0..3 {
        let client = brokers.connect_to(node);
        let creation = proto::CreateTopic { name: "orders".into(), ..Default::default() };
        let errors = [
            brokers.request(&client, &creation, Bytes::new()),
            brokers.request(&client, &proto::ChangeAmqp::from(declaration()), Bytes::new()),
            brokers.request(&client, &proto::DescribeTopic { name: "orders".into() }, Bytes::new()),
        ];
        assert_eq!(errors.map(|outcome| outcome.err().map(|error| error.kind)), [Some(ErrorKind::Recovering); 3]);
        assert_eq!(brokers.cluster.node(node).shards[0].routing_lease_end(), MonoTime(0));
    }
    brokers.cluster.store.state().is_frozen = false;
    brokers.await_restore();
    assert_eq!(brokers.bounds(ORDERS), 0..3);
}

#[test]
fn an_open_queue_has_its_bindings_while_another_topic_loads() {
    let mut brokers = source();
    brokers.back_up();
    let mut brokers = brokers.successor(Layout::Direct);
    brokers.cluster.store.state().frozen_keys = Some("-1-2-");
    brokers.run_job(&job(BackupAction::Restore)).unwrap();
    brokers.eventually(|brokers| brokers.reports("topics take writes, but are not backed up"));
    assert_eq!(definitions(&mut brokers).1.len(), 1);
    assert!(!brokers.backup_status().restore.unwrap().is_done);
    brokers.cluster.store.state().frozen_keys = None;
    brokers.await_restore();
    assert!(!brokers.backup_status().notices.is_empty());
    brokers.back_up();
    brokers.eventually(|brokers| brokers.backup_status().notices.is_empty());
}

#[test]
fn an_isolated_node_marks_its_status_as_outdated() {
    let mut brokers = with_store(Layout::Direct);
    assert!(brokers.backup_status().notices.is_empty());
    [1, 2].into_iter().for_each(|node| brokers.kill(node));
    brokers.advance(10_000);
    assert!(brokers.backup_status().notices[0].contains("outdated"));
}

fn definitions(brokers: &mut Brokers) -> (Vec<proto::AmqpExchange>, Vec<proto::AmqpBinding>) {
    let view = view(brokers);
    let list = |listing: proto::AmqpListing| {
        let request = proto::ListAmqp { listing: listing as i32, limit: 100, ..Default::default() };
        lockgate_catalog::amqp::list(&view, &request, |_, _| true)
    };
    (list(proto::AmqpListing::Exchanges).exchanges, list(proto::AmqpListing::Bindings).bindings)
}

/// Rewrites the store's only root as that of a cluster which an older release has created.
fn use_old_defaults(store: &Store) {
    let key = store.keys().into_iter().rfind(|key| PointName::parse(key).is_some()).unwrap();
    let mut state = store.state();
    let (object, _) = state.memory.objects.get_mut(&key).unwrap();
    let root = Root::read(object.clone()).unwrap();
    let mut catalog = Catalog::restore(&root.catalog).unwrap();
    catalog.apply(LogIndex(catalog.applied().0 + 1), &archive::BackupAction::AdoptDefaults(0).at(WallMs(0))).unwrap();
    *object = Root::new(catalog.snapshot(), root.parts).encode_to_vec().into();
}

#[test]
fn a_restored_catalog_equals_its_source_even_above_a_quota() {
    let mut brokers = source();
    brokers.create("sessions", TopicKind::Cache, 2, &[("ttl_ms", "1h")]);
    let expansion = proto::AddPartitions { name: "orders".into(), partitions: 3, ..Default::default() };
    let _: proto::AddPartitionsOk = brokers.manage(&expansion).unwrap();
    let topic = "mail".into();
    let group = "audit".into();
    let set = pairs(&[("max_attempts", "7")]);
    let group = proto::ChangeWorkGroup { topic, group, set, create: true, paused: Some(true), ..Default::default() };
    let _: proto::ChangeWorkGroupOk = brokers.manage(&group).unwrap();
    let settings = proto::ChangeSettings { set: pairs(&[("scrub.every", "3d")]), if_version: None };
    let _: proto::ChangeSettingsOk = brokers.manage(&settings).unwrap();
    let tenant = proto::ChangeTenant { name: "default".into(), create: true, ..Default::default() };
    let _: proto::ChangeTenantOk = brokers.manage(&tenant).unwrap();
    let set = [("partitions".into(), 1), ("stored_bytes".into(), 1)].into();
    let _: proto::ChangeQuotaOk = brokers
        .manage(&proto::ChangeQuota { tenant: "default".into(), set, remove: vec![], ..Default::default() })
        .unwrap();
    brokers.create_key("operator", lockgate_engine_testkit::fixtures::EVERYTHING);
    brokers.back_up();
    use_old_defaults(&brokers.cluster.store);
    let source = view(&mut brokers);
    let expected = definitions(&mut brokers);

    let mut brokers = brokers.successor(Layout::Standalone);
    let client = brokers.connect_to(0);
    brokers.send(&client, &job(BackupAction::Restore), Bytes::new());
    brokers.eventually(|brokers| view(brokers).backups.restore.as_ref().is_some_and(|restore| restore.is_done));
    let restored = view(&mut brokers);
    // The other fields describe the nodes and the catalog's own history.
    let ClusterView { defaults_version, access, settings, backups, .. } = &*restored;
    assert!(!backups.restore.as_ref().unwrap().has_failed);
    assert_eq!(
        (*defaults_version, &settings.values, definitions(&mut brokers)),
        (0, &source.settings.values, expected)
    );
    let Access { is_required, tenants, roles, certificate_rules, .. } = &*source.access;
    assert_eq!((&access.is_required, &access.tenants), (is_required, tenants));
    assert_eq!((&access.roles, &access.certificate_rules), (roles, certificate_rules));
    let unversioned = |principal: &Arc<Principal>| {
        let mut principal = Principal::clone(principal);
        principal.credential_version = 0;
        principal
    };
    assert!(access.principals().map(unversioned).eq(source.access.principals().map(unversioned)));
    assert_eq!(restored.topics().count(), source.topics().count());
    for original in source.topics() {
        let topic = TopicView::clone(restored.topic_by_name(&original.name).unwrap());
        let TopicView { id, version, created, partitions, .. } = topic.clone();
        assert_eq!(partitions.len(), original.partitions.len());
        let work_groups = Arc::new(original.restored_groups());
        assert_eq!(topic, TopicView { id, version, created, partitions, work_groups, ..TopicView::clone(original) });
    }
}

#[test]
fn a_restore_keeps_the_replicas_that_an_assignment_has_added() {
    let mut brokers = with_store(Layout::Direct);
    let creation =
        proto::CreateTopic { name: "orders".into(), partitions: 1, replication_factor: 1, ..Default::default() };
    let _: proto::CreateTopicOk = brokers.manage(&creation).unwrap();
    let partitions = vec![proto::ReplicaNodes { partition: 0, nodes: vec![2, 3] }];
    let assignment = proto::AssignReplicas { topic: "orders".into(), partitions, ..Default::default() };
    let _: proto::AssignReplicasOk = brokers.manage(&assignment).unwrap();
    brokers.advance(30_000);
    let point = brokers.back_up();
    let mut brokers = brokers.successor(Layout::Direct);
    let notes = brokers.restore_point(&point).notes;
    assert!(notes.iter().any(|note| note.contains("dropped its replica assignments")), "{notes:?}");
    assert_eq!(Vec::from_iter(view(&mut brokers).topics().map(|topic| topic.replication_factor)), [2]);
}
