//! Redis Pub/Sub.

use lockgate_sim::frontends::Protocol;

use super::redis::{FIRST, cache, replies, run, send};
use super::{Fixture, layouts};
use crate::support::Layout;

#[test]
fn messages_keep_their_order_whether_a_command_a_transaction_or_a_script_sends_them() {
    for mut fixture in layouts() {
        let (publisher, subscriber) = (cache(&mut fixture, 4), fixture.connect_for(Protocol::Redis, FIRST));
        assert_eq!(run(&mut fixture, subscriber, "SUBSCRIBE a; PSUBSCRIBE b*"), "[subscribe a 1]; [psubscribe b* 2]");
        assert_eq!(run(&mut fixture, publisher, "PUBLISH a 0; PUBLISH c x; PUBSUB NUMSUB a"), "1; 0; [a 1]");
        assert_eq!(replies(&mut fixture, subscriber, 1), "[message a 0]");
        // The keys are in several partitions.
        for key in 'a'..='h' {
            let script = format!("EVAL return(redis.call('publish','b1',KEYS[1])) 1 {key}");
            run(
                &mut fixture,
                publisher,
                &format!("MULTI; SET {key} 1; PUBLISH a {key}; EXEC; {script}; PUBLISH a end"),
            );
            let expected = format!("[message a {key}]; [pmessage b* b1 {key}]; [message a end]");
            assert_eq!(replies(&mut fixture, subscriber, 3), expected);
        }
    }
}

#[test]
fn a_transaction_without_effect_sends_nothing() {
    let mut fixture = Fixture::new(Layout::Standalone);
    let (publisher, subscriber) = (cache(&mut fixture, 1), fixture.connect_for(Protocol::Redis, FIRST));
    run(&mut fixture, subscriber, "SUBSCRIBE a");
    run(&mut fixture, publisher, "MULTI; PUBLISH a lost; EVAL string.rep('x',2^30) 0; EXEC; PUBLISH a next");
    assert_eq!(replies(&mut fixture, subscriber, 1), "[message a next]");
}

#[test]
fn earlier_messages_precede_the_confirmation_of_an_unsubscription() {
    for mut fixture in layouts() {
        let (publisher, subscriber) = (cache(&mut fixture, 1), fixture.connect_for(Protocol::Redis, FIRST));
        assert_eq!(run(&mut fixture, subscriber, "SUBSCRIBE a; GET a; PING"), "[subscribe a 1]; -ERR; [pong ]");
        fixture.advance(200_000);
        assert_eq!(run(&mut fixture, publisher, "PUBLISH a 1"), "1");
        send(&mut fixture, subscriber, "UNSUBSCRIBE; GET a");
        assert_eq!(replies(&mut fixture, subscriber, 3), "[message a 1]; [unsubscribe a 0]; nil");
        assert_eq!(run(&mut fixture, publisher, "PUBLISH a 2; PUBSUB CHANNELS"), "0; []");
    }
}

#[test]
fn a_subscriber_is_disconnected_when_the_leader_changes() {
    let mut fixture = Fixture::new(Layout::Gateway);
    let (publisher, subscriber) = (cache(&mut fixture, 1), fixture.connect_for(Protocol::Redis, FIRST));
    run(&mut fixture, subscriber, "SUBSCRIBE a");
    fixture.fail_over(FIRST);
    assert_eq!(run(&mut fixture, publisher, "PUBLISH a 1"), "0");
    fixture.advance(1_000);
    assert!(fixture.is_closed(subscriber));
}

#[test]
fn a_slow_subscriber_is_dropped_and_the_others_continue() {
    let mut fixture = Fixture::new(Layout::Standalone);
    let publisher = cache(&mut fixture, 1);
    let [slow, fast] = [(); 2].map(|()| fixture.connect_for(Protocol::Redis, FIRST));
    [slow, fast].into_iter().for_each(|subscriber| drop(run(&mut fixture, subscriber, "SUBSCRIBE a")));
    fixture.socket(slow).is_reading = false;
    let (publish, mut receivers) = (format!("PUBLISH a {}", "x".repeat(1 << 20)), Vec::new());
    for _ in 0..40 {
        receivers.push(run(&mut fixture, publisher, &publish));
        assert!(replies(&mut fixture, fast, 1).starts_with("[message a xxx"));
    }
    assert_eq!((&receivers[30][..], &receivers[39][..]), ("2", "1"));
    fixture.advance(61_000);
    assert!(fixture.is_closed(slow) && !fixture.is_closed(fast));
}
