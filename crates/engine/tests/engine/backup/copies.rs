//! Copies of a data directory, which have their original's archive.

use lockgate_catalog::archive::Site;

use super::*;

const ORIGINAL: Site = Site { directory: 1, location: 1 };

fn original(layout: Layout) -> Brokers {
    let settings = BackupSettings { retention_ms: 10_000, interval_ms: 5_000, site: Some(ORIGINAL), ..settings() };
    let mut brokers = brokers_with(layout, settings);
    brokers.create("orders", TopicKind::Stream, 3, &[]);
    brokers.fill(ORDERS, 0..3);
    brokers.back_up();
    brokers
}

/// Restarts all nodes, this many of them at another site.
fn restart_at(brokers: &mut Brokers, site: Site, moved: usize) {
    for node in brokers.cluster.nodes.iter_mut().flatten().take(moved) {
        std::sync::Arc::make_mut(&mut node.config).limits.backup.site = Some(site);
    }
    brokers.crash_all(0);
}

fn delete_orders(brokers: &mut Brokers) {
    brokers.manage::<_, proto::DeleteTopicOk>(&proto::DeleteTopic { name: "orders".into() }).unwrap();
}

#[test]
fn a_copied_directory_starts_its_own_archive() {
    let mut brokers = original(Layout::Standalone);
    let (point, keys) = (brokers.back_up(), brokers.cluster.store.keys());
    restart_at(&mut brokers, Site { directory: 2, ..ORIGINAL }, 1);
    assert_ne!(brokers.back_up()[..16], point[..16]);
    delete_orders(&mut brokers);
    brokers.advance(60_000);
    assert!(keys.iter().all(|key| brokers.cluster.store.keys().contains(key)));
}

#[test]
fn a_possible_copy_keeps_earlier_objects_until_the_claim() {
    for layout in [Layout::Standalone, Layout::Direct] {
        let mut brokers = original(layout);
        let (point, record) = (brokers.back_up(), key_with(&brokers.cluster.store, "-1-2-"));
        restart_at(&mut brokers, Site { location: 2, ..ORIGINAL }, 3);
        assert_eq!(brokers.back_up()[..16], point[..16]);
        delete_orders(&mut brokers);
        brokers.advance(60_000);
        brokers.assert_intact(&point);
        assert!(brokers.reports("this cluster runs on other hosts"), "{:?}", brokers.health());
        brokers.run_job(&proto::Backup { claims: true, ..job(BackupAction::Create) }).unwrap();
        brokers.eventually(|brokers| !brokers.cluster.store.keys().contains(&record) && brokers.health().is_empty());
    }
}

#[test]
fn a_restart_in_place_keeps_the_archive() {
    let mut brokers = original(Layout::Standalone);
    let point = brokers.back_up();
    restart_at(&mut brokers, ORIGINAL, 1);
    assert_eq!((&brokers.back_up()[..16], brokers.backup_status().notices), (&point[..16], vec![]));
}
