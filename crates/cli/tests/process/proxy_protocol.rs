//! PROXY protocol headers from load balancers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use crate::support::{Broker, Scratch, bound, wait_until};

/// Sends a Redis command after the header. Returns the first line of the reply.
fn reply(broker: &Broker, header: &str, command: &str) -> String {
    let mut stream = TcpStream::connect(&broker.client).unwrap();
    stream.set_read_timeout(Some(bound(20))).unwrap();
    let words = String::from_iter(command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())));
    write!(stream, "{header}*{}\r\n{words}", command.split(' ').count()).ok();
    let mut line = Vec::new();
    BufReader::new(stream).read_until(b'\n', &mut line).ok();
    String::from_utf8_lossy(&line).into_owned()
}

fn header(client: &str) -> String {
    format!("PROXY TCP4 {client} 10.0.0.9 4711 7400\r\n")
}

fn await_log(broker: &Broker, text: &str) {
    wait_until(&format!("the log has {text:?}"), || broker.log().contains(text));
}

#[test]
fn a_proxy_names_its_clients_but_cannot_make_them_local() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_BROKER_PROXIES", "127.0.0.0/8")]);
    assert!(reply(&broker, &header("127.0.0.1"), "GET a").starts_with("-NOAUTH"));
    assert!(reply(&broker, &header("192.0.2.7"), "AUTH ann wrong").starts_with("-WRONGPASS"));
    await_log(&broker, "192.0.2.7:4711");
    assert_eq!(reply(&broker, "", "PING"), "");
    await_log(&broker, "remove it from broker.proxies");
}

#[test]
fn a_header_from_another_address_is_rejected_with_the_setting() {
    for settings in [&[][..], &[("LOCKGATE_BROKER_PROXIES", "192.0.2.1")]] {
        let scratch = Scratch::new();
        let broker = scratch.broker_with(settings);
        assert_eq!(reply(&broker, &header("192.0.2.7"), "PING"), "");
        await_log(&broker, "add the load balancer's address to broker.proxies");
    }
}

#[test]
fn a_header_may_take_as_long_as_the_first_bytes_of_a_client() {
    let scratch = Scratch::new();
    let broker =
        scratch.broker_with(&[("LOCKGATE_BROKER_PROXIES", "127.0.0.0/8"), ("LOCKGATE_SESSIONS_HELLO_TIMEOUT", "1s")]);
    let _silent = TcpStream::connect(&broker.client).unwrap();
    await_log(&broker, "it did not arrive within 1s");
}
