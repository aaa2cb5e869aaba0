//! Clients whose connections break in ways that nobody tells them of: behind a proxy that forgets, and over a restart.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockgate_client::{Client, ClientConfig, Item, ProducerConfig, Reader, ReaderConfig, Record};
use rustix::process::{Pid, Signal, kill_process};

use super::load::Load;
use crate::support::names::Names;
use crate::support::{Broker, LOCKGATE, Running, Scratch, bound, wait_until};

/// How soon a proxy's threads see that something changed.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A proxy that forgets connections on which nothing moves, and says so to neither side.
struct Proxy {
    address: String,
    shared: Arc<Shared>,
}

struct Shared {
    began: Instant,
    idle: Duration,
    is_over: AtomicBool,
    /// Connections with a smaller number are forgotten.
    forgotten: AtomicU64,
    taken: AtomicU64,
    idle_ones: Mutex<BTreeSet<u64>>,
}

impl Proxy {
    fn start(scratch: &Scratch, broker: &Broker, idle: Duration) -> Self {
        let listener = TcpListener::bind((scratch.host.as_str(), 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let shared = Arc::new(Shared {
            began: Instant::now(),
            idle,
            is_over: AtomicBool::new(false),
            forgotten: AtomicU64::new(0),
            taken: AtomicU64::new(0),
            idle_ones: Mutex::default(),
        });
        let (told, target) = (Arc::clone(&shared), broker.client.clone());
        std::thread::spawn(move || {
            while !told.is_over.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((client, _)) => told.relay(client, TcpStream::connect(&target).unwrap()),
                    Err(_) => std::thread::sleep(LOOK_EVERY),
                }
            }
        });
        Self { address, shared }
    }

    /// Forgets every connection that there is.
    fn forget_all(&self) {
        self.shared.forgotten.store(self.shared.taken.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    fn forgotten_as_idle(&self) -> usize {
        self.shared.idle_ones.lock().unwrap().len()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn relay(self: &Arc<Self>, client: TcpStream, broker: TcpStream) {
        let number = self.taken.fetch_add(1, Ordering::Relaxed);
        client.set_nonblocking(false).unwrap();
        let moved = Arc::new(AtomicU64::new(self.now_ms()));
        let ways = [(client.try_clone().unwrap(), broker.try_clone().unwrap()), (broker, client)];
        for (from, to) in ways {
            let (shared, moved) = (Arc::clone(self), Arc::clone(&moved));
            std::thread::spawn(move || shared.copy(number, from, to, &moved));
        }
    }

    /// Moves bytes one way. A connection that is forgotten stays open, and nothing moves any more.
    fn copy(&self, number: u64, mut from: TcpStream, mut to: TcpStream, moved: &AtomicU64) {
        from.set_read_timeout(Some(LOOK_EVERY)).unwrap();
        let mut buffer = [0; 4096];
        while !self.is_over.load(Ordering::Relaxed) {
            if self.now_ms() - moved.load(Ordering::Relaxed) > self.idle.as_millis() as u64 {
                self.idle_ones.lock().unwrap().insert(number);
            }
            if number < self.forgotten.load(Ordering::Relaxed) || self.idle_ones.lock().unwrap().contains(&number) {
                std::thread::sleep(LOOK_EVERY);
                continue;
            }
            match from.read(&mut buffer) {
                Ok(0) => return drop(to.shutdown(std::net::Shutdown::Both)),
                Ok(bytes) => {
                    moved.store(self.now_ms(), Ordering::Relaxed);
                    if to.write_all(&buffer[..bytes]).is_err() {
                        return;
                    }
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(_) => return,
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }
}

/// The value of the next record, whatever is said in between about its partition.
async fn next_value(reader: &mut Reader) -> String {
    loop {
        let item = tokio::time::timeout(bound(60), reader.next()).await.expect("something comes in time");
        if let Item::Record(record) =
            item.expect("the reader goes on").expect("nothing that the application has to mend")
        {
            return String::from_utf8(record.value.unwrap().to_vec()).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_proxy_that_forgets_what_is_idle_for_ten_seconds_a_client_stays_connected() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "t"]);
    let proxy = Proxy::start(&scratch, &broker, Duration::from_secs(10));
    let client = Client::connect(ClientConfig::with_seeds([&proxy.address]).unwrap()).await.unwrap();
    let mut reader = client.reader("t", ReaderConfig::default()).await.unwrap();
    let begin = Instant::now();
    wait_until("the proxy would have forgotten an idle connection", || begin.elapsed() > Duration::from_secs(12));
    let producer = client.producer("t", ProducerConfig::default()).await.unwrap();
    producer.send(Record::new("still here")).await.unwrap().await.unwrap();
    assert_eq!(next_value(&mut reader).await, "still here");
    assert_eq!((client.stats().disconnections, proxy.forgotten_as_idle()), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_whose_connection_was_forgotten_goes_on_with_its_session_where_it_was() {
    let scratch = Scratch::new();
    let settings = [("LOCKGATE_SESSIONS_HEARTBEAT", "500ms"), ("LOCKGATE_SESSIONS_RECONNECT_GRACE", "60s")];
    let broker = scratch.broker_with(&settings);
    scratch.run(&broker, &["topic", "create", "t"]);
    let proxy = Proxy::start(&scratch, &broker, Duration::from_secs(3600));
    let writer = Client::connect(ClientConfig::with_seeds([&broker.client]).unwrap()).await.unwrap();
    let producer = writer.producer("t", ProducerConfig::default()).await.unwrap();
    let client = Client::connect(ClientConfig::with_seeds([&proxy.address]).unwrap()).await.unwrap();
    let mut reader = client.reader("t", ReaderConfig::default()).await.unwrap();
    for value in 0..30 {
        if value % 10 == 5 {
            proxy.forget_all();
        }
        producer.send(Record::new(value.to_string())).await.unwrap().await.unwrap();
        // What was on its way when the proxy forgot comes again, once.
        if value % 10 == 7 {
            for expected in value - 7..=value {
                assert_eq!(next_value(&mut reader).await, expected.to_string());
            }
        } else if value % 10 == 9 {
            for expected in [value - 1, value] {
                assert_eq!(next_value(&mut reader).await, expected.to_string());
            }
        }
    }
    let stats = client.stats();
    assert!(stats.disconnections >= 3 && stats.sessions_resumed == stats.disconnections, "{stats:?}\n{}", broker.log());
    wait_until("the metric says it too", || {
        broker.metric("lockgate_sessions_opened_total{outcome=\"resumed\"}") as u64 == stats.sessions_resumed
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_the_broker_is_no_error_for_the_application() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "t"]);
    let client = Client::connect(ClientConfig::with_seeds([&broker.client]).unwrap()).await.unwrap();
    let producer = client.producer("t", ProducerConfig::default()).await.unwrap();
    let mut reader = client.reader("t", ReaderConfig::default()).await.unwrap();
    producer.send(Record::new("before")).await.unwrap().await.unwrap();
    assert_eq!(next_value(&mut reader).await, "before");

    broker.signal(Signal::TERM);
    let during = producer.send(Record::new("during")).await.unwrap();
    wait_until("the broker ends", || broker.ended().is_some());
    let broker = broker.start_again(&scratch);
    during.await.unwrap();
    producer.send(Record::new("after")).await.unwrap().await.unwrap();
    assert_eq!([next_value(&mut reader).await, next_value(&mut reader).await], ["during", "after"]);
    let stats = client.stats();
    assert!(stats.sessions_resumed_after_restart > 0, "{stats:?}\n{}", broker.log());
}

#[test]
fn a_producer_finds_the_broker_at_the_address_that_its_name_has_now() {
    let (mut scratch, elsewhere) = (Scratch::new(), Scratch::new());
    let Some(names) = Names::new(&scratch) else { return };
    let mut broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "t"]);
    names.set(&[("broker.test", &scratch.host)]);
    let (_, port) = broker.client.rsplit_once(':').unwrap();
    let [program, arguments @ ..] = names.wrapper();
    let mut producer = Command::new(program);
    producer.args(arguments).arg(LOCKGATE).current_dir(scratch.path());
    producer.env("LOCKGATE_SERVER", format!("broker.test:{port}"));
    let load = Load::begin_by(producer, &scratch, 200, 8192);
    wait_until("lines are acknowledged", || load.acknowledged() > 500);

    broker.kill();
    scratch.host.clone_from(&elsewhere.host);
    let broker = broker.start_again(&scratch);
    names.set(&[("broker.test", &scratch.host)]);
    let before = load.acknowledged();
    wait_until("more are", || load.acknowledged() > before + 500);
    load.end(&scratch, &broker);
}

#[test]
fn a_consumer_whose_commit_was_never_answered_prints_on_and_commits_later() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "t"]);
    let printed = || std::fs::read_to_string(scratch.file("printed")).unwrap_or_default();
    let publish = |broker: &Broker, value: &str| {
        std::fs::write(scratch.file("input"), value).unwrap();
        scratch.run(broker, &["produce", "t", "--file", "input"]);
        wait_until("it is printed", || printed().ends_with(value));
    };
    let committed = |broker: &Broker| scratch.run(broker, &["cursor", "get", "t", "c", "--json"]);
    let output = File::create(scratch.file("printed")).unwrap();
    let mut consumer = scratch.lockgate(&broker, &["consume", "t", "--from", "cursor:c", "--follow"]);
    let mut consumer = Running(consumer.stdout(output).spawn().unwrap());
    publish(&broker, "one\n");
    wait_until("the cursor follows", || committed(&broker).contains(r#""offset":1,"#));
    // The next commit is due within a second, and meets a broker that takes it and says nothing.
    publish(&broker, "two\n");
    broker.signal(Signal::STOP);
    std::thread::sleep(Duration::from_millis(1_500));
    broker.kill();
    let broker = broker.start_again(&scratch);
    publish(&broker, "three\n");
    wait_until("the cursor follows", || committed(&broker).contains(r#""offset":3,"#));
    kill_process(Pid::from_child(&consumer.0), Signal::TERM).unwrap();
    assert_eq!(consumer.0.wait().unwrap().code(), Some(0));
    assert_eq!(printed(), "one\ntwo\nthree\n");
}
