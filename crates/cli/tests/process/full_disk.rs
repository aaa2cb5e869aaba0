//! Full disk: writes are refused with the reason, reads and settles go on, everything resumes by itself, nothing is wiped,
//! no crash loop.

use std::fs;
use std::io::Write;

use lockgate_engine_testkit::says::says;
use lockgate_wire::ErrorKind;
use lockgate_wire::error::Advice;

use super::publisher::Publisher;
use crate::support::mount::Mount;
use crate::support::{Broker, Scratch, may_mount, wait_until};

const MIB: u64 = 1024 * 1024;
const SETTINGS: &[(&str, &str)] = &[("LOCKGATE_SHARDS_COUNT", "1")];

/// A broker whose data directory has little room, most of it taken by something else.
struct Small {
    /// Unmounted before its directory is removed.
    disk: Mount,
    scratch: Scratch,
}

impl Small {
    fn new() -> Self {
        let scratch = Scratch::new();
        let disk = Mount::new(&scratch.file("data"), 64 * MIB);
        Self { disk, scratch }
    }

    fn ballast(&self) -> std::path::PathBuf {
        self.scratch.file("data/lost+found")
    }

    /// Takes all the room that is left, including what a running broker frees meanwhile.
    fn fill(&self) {
        let mut ballast = fs::File::options().create(true).append(true).open(self.ballast()).unwrap();
        wait_until("the disk is full", || {
            // It may fail for lack of space.
            drop(ballast.write_all(&vec![1; self.disk.free_bytes() as usize]));
            self.disk.free_bytes() < 64 * 1024
        });
    }

    fn publish_until_refused(publisher: &mut Publisher) -> lockgate_wire::Error {
        let mut refusal = None;
        wait_until("a publish is refused", || {
            refusal = publisher.publish(100_000).err();
            refusal.is_some()
        });
        refusal.unwrap()
    }
}

fn resumes(publisher: &mut Publisher, broker: &Broker) {
    let mut refused = String::new();
    wait_until("publishes are taken again", || match publisher.publish(1000) {
        Ok(()) => true,
        Err(error) => {
            refused = error.to_string();
            assert_eq!(error.kind, ErrorKind::StorageFull, "{}", broker.log());
            false
        }
    });
}

#[test]
fn on_a_full_disk_writes_are_refused_with_the_reason_reads_go_on_and_all_resumes_by_itself() {
    if !may_mount("a broker on a full disk") {
        return;
    }
    let small = Small::new();
    let mut broker = small.scratch.broker_with(SETTINGS);
    let mut publisher = Publisher::new(&small.scratch, &broker);
    publisher.publish_many(20, 1000);
    small.fill();
    let refusal = Small::publish_until_refused(&mut publisher);
    assert_eq!((refusal.kind, refusal.kind.code()), (ErrorKind::StorageFull, 507), "{refusal}");
    assert_eq!(refusal.kind.advice(), Advice::Retry);
    assert!(refusal.message.contains("disk space"), "{refusal}");

    // The refused one can see why: in the answer, in the log, in the metrics.
    // The watermarks may stop the publishes before the journal needs another file.
    let messages = ["cannot create the next journal file: …", "it has no space for any topic to grow …"];
    wait_until("the log says it", || messages.iter().any(|message| says(&broker.log(), message)));
    wait_until("a metric counts it", || broker.metric("lockgate_publish_refused_total") > 0.0);
    wait_until("a metric tells it", || broker.metric("lockgate_disk_growth_stopped") == 1.0);
    let (code, body) = broker.get("/v1/system/ready");
    assert_eq!(code, 200, "readers are served: {body}");
    wait_until("readiness has the reason", || {
        broker.get("/v1/system/ready").1.contains("it has no space for any topic to grow")
    });
    for offset in [0, publisher.acknowledged.len() as u64 - 1] {
        publisher.fetch(offset).unwrap();
    }
    publisher.check(&small.scratch, &broker);
    // Cursors, which are small and let others go on, have room where publishes have none.
    small.scratch.run(&broker, &["cursor", "set", "t", "billing", "--to", "offset:7"]);
    assert!(small.scratch.run(&broker, &["cursor", "get", "t", "billing", "--json"]).contains(r#""offset":7,"#));
    assert_eq!(broker.get("/v1/system/live").0, 200);
    assert_eq!(broker.ended(), None);

    fs::remove_file(small.ballast()).unwrap();
    resumes(&mut publisher, &broker);
    publisher.check(&small.scratch, &broker);
    wait_until("it is over", || {
        broker.metric("lockgate_disk_full") + broker.metric("lockgate_disk_growth_stopped") == 0.0
    });
    assert!(broker.get("/v1/system/ready").1.contains(r#""impaired":[]"#));
    assert_eq!(broker.metric("lockgate_journal_poisoned"), 0.0, "{}", broker.log());
    let broker = {
        broker.kill();
        broker.start_again(&small.scratch)
    };
    publisher.check(&small.scratch, &broker);
}

/// How journals are written, as the last start has told.
fn way_of_writing(broker: &Broker) -> String {
    let log = broker.log();
    let (_, told) = log.rsplit_once("synced journal writes: ").unwrap();
    told.split(';').next().unwrap().to_owned()
}

#[test]
fn starts_on_a_full_disk_one_after_another_serve_what_is_there_and_take_more_once_there_is_room() {
    if !may_mount("starts on a full disk") {
        return;
    }
    let small = Small::new();
    let mut broker = small.scratch.broker_with(SETTINGS);
    let mut publisher = Publisher::new(&small.scratch, &broker);
    publisher.publish_many(20, 1000);
    let way = way_of_writing(&broker);
    broker.kill();
    small.fill();
    // As somebody does who restarts what is not well.
    for start in 0..4 {
        broker = broker.start_again(&small.scratch);
        assert_eq!(way_of_writing(&broker), way, "it is the same when there is room again");
        publisher = Publisher::again(&small.scratch, &broker, publisher.acknowledged);
        publisher.check(&small.scratch, &broker);
        if start < 3 {
            broker.kill();
        }
    }
    Small::publish_until_refused(&mut publisher);
    fs::remove_file(small.ballast()).unwrap();
    resumes(&mut publisher, &broker);
    publisher.check(&small.scratch, &broker);
}

#[test]
fn a_stopped_broker_starts_on_a_full_disk() {
    if !may_mount("a start on a full disk") {
        return;
    }
    let (small, settings) = (Small::new(), &[("LOCKGATE_SHARDS_COUNT", "2")]);
    small.disk.resize(160 * MIB);
    let mut broker = small.scratch.broker_with(settings);
    small.scratch.run(&broker, &["topic", "create", "t", "--partitions", "2"]);
    wait_until("each shard has its ballast", || small.scratch.file("data/ballast/1").exists());
    broker.signal(rustix::process::Signal::TERM);
    wait_until("it has stopped", || broker.ended().is_some());
    // A copy that keeps holes leaves spare files that hold no space.
    let spares = ["data/ballast/0", "data/ballast/1"].map(|path| small.scratch.file(path));
    for spare in &spares {
        let bytes = fs::metadata(spare).unwrap().len();
        fs::File::create(spare).unwrap().set_len(bytes).unwrap();
    }
    let mut broker = small.scratch.broker_with(settings);
    let is_allocated = |file: fs::Metadata| std::os::unix::fs::MetadataExt::blocks(&file) * 512 >= file.len();
    wait_until("the ballast is allocated", || spares.iter().all(|spare| fs::metadata(spare).is_ok_and(is_allocated)));
    broker.signal(rustix::process::Signal::TERM);
    wait_until("it has stopped", || broker.ended().is_some());
    small.fill();
    let broker = small.scratch.broker_with(settings);
    small.scratch.run(&broker, &["topic", "delete", "t"]);
}
