//! The driver that feeds a shard with publishes.

use super::*;
use crate::feed::{Feed, FeedDriver, FeedError, FeedResult};

/// Plays the engine for a feed client until it ends. `responses` supplies the response to each publish.
fn feed_with(mut responses: impl FnMut() -> OutFrame) -> Result<FeedResult, FeedError> {
    let feed = Feed {
        batch: Bytes::from_static(b"a batch"),
        in_flight: 2,
        duration: Duration::from_millis(50),
        settings: Vec::new(),
    };
    let (ended, result) = crossbeam_channel::bounded(1);
    let mut driver = FeedDriver::new(feed, ended).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    driver.open(ConnectionId(1), TcpStream::connect(listener.local_addr().unwrap()).unwrap(), Arc::default()).unwrap();
    let (mut recorder, begin) = (Recorder::default(), Instant::now());
    loop {
        assert!(begin.elapsed() < max_wait(), "the client never ended");
        driver.wait(Some(Duration::from_millis(5))).unwrap();
        driver.receive(MonoTime::default(), &mut recorder);
        for (id, frame) in recorder.frames.drain(..) {
            let response = match frame.op() {
                Some(Op::Hello) => OutFrame::response(1, &proto::HelloOk::default()),
                Some(Op::CreateTopic) => OutFrame::response(1, &proto::CreateTopicOk::default()),
                _ => responses(),
            };
            driver.send(id, response);
        }
        if let Ok(result) = result.try_recv() {
            return result;
        }
    }
}

fn refusal(kind: ErrorKind) -> OutFrame {
    OutFrame::error(Op::Publish.number(), 1, &Error::new(kind, "no"))
}

#[test]
fn a_fed_publish_that_is_refused_for_the_moment_is_counted_and_sent_again() {
    let mut refusals = [refusal(ErrorKind::StorageFull), refusal(ErrorKind::StorageFull)].into_iter();
    let fed = feed_with(|| refusals.next().unwrap_or_else(|| OutFrame::response(1, &proto::PublishOk::default())));
    let fed = fed.unwrap();
    assert!(fed.refused == 2 && fed.batches > 2, "{fed:?}");
}

#[test]
fn a_fed_publish_that_is_refused_for_good_ends_it() {
    let error = feed_with(|| refusal(ErrorKind::TopicNotFound)).unwrap_err();
    assert!(matches!(&error, FeedError::Refused(error) if error.kind == ErrorKind::TopicNotFound), "{error}");
}
