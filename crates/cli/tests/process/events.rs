//! The events of a broker, as somebody follows them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Broker, Scratch, bound, wait_until};

/// A listener; the head of the answer is read.
struct Listener(BufReader<TcpStream>);

impl Listener {
    fn new(broker: &Broker, last_event: Option<&str>) -> Self {
        let mut stream = TcpStream::connect(&broker.admin).unwrap();
        stream.set_read_timeout(Some(bound(30))).unwrap();
        let last_event = last_event.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        write!(stream, "GET /v1/events HTTP/1.1\r\nHost: localhost\r\n{last_event}\r\n").unwrap();
        let mut reader = BufReader::new(stream);
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            reader.read_line(&mut line).unwrap();
        }
        Self(reader)
    }

    /// The next event's name, id and data; `None` at the end of the stream.
    fn next(&mut self) -> Option<(String, String, Value)> {
        let (mut name, mut id) = (String::new(), String::new());
        loop {
            let mut line = String::new();
            if self.0.read_line(&mut line).unwrap_or(0) == 0 {
                return None;
            }
            if let Some(text) = line.strip_prefix("event: ") {
                name = text.trim().to_owned();
            } else if let Some(text) = line.strip_prefix("id: ") {
                id = text.trim().to_owned();
            } else if let Some(text) = line.strip_prefix("data: ") {
                return Some((name, id, serde_json::from_str(text).unwrap()));
            }
        }
    }
}

#[test]
fn who_follows_a_broker_is_told_what_happens_from_its_start_to_its_stop() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(&[("LOCKGATE_SHARDS_COUNT", "1"), ("LOCKGATE_LOG_FORMAT", "json")]);
    let mut listener = Listener::new(&broker, None);
    let (name, first, data) = listener.next().unwrap();
    assert_eq!((name.as_str(), data["event"].as_str()), ("ready", Some("ready")));
    scratch.run(&broker, &["settings", "set", "scrub.every=1d"]);
    let (name, _, data) = listener.next().unwrap();
    assert_eq!((name.as_str(), &data["shard"]), ("settings_changed", &0.into()));
    assert!(data["message"].as_str().unwrap().ends_with("scrub.every = \"1d\""), "{data}");
    // Who comes back goes on where it was.
    assert_eq!(Listener::new(&broker, Some(&first)).next().unwrap().0, "settings_changed");
    wait_until("the log has it", || broker.log().contains("settings_changed"));
    let log = broker.log();
    let logged = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let logged = logged.into_iter().find(|line| line["event"] == "settings_changed").unwrap();
    assert_eq!((&logged["shard"], &logged["message"]), (&data["shard"], &data["message"]));

    broker.signal(Signal::TERM);
    assert_eq!(listener.next().unwrap().0, "stopping");
    assert_eq!(listener.next(), None);
    wait_until("the broker ends", || broker.ended().is_some());
    assert_eq!(broker.ended().unwrap().code(), Some(0), "{}", broker.log());
}
