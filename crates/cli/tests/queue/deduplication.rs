//! Deduplication ids, through the commands and the producer.

use lockgate_client::{Codec, ProducerConfig, Record};
use serde_json::{Value, json};

use super::{Fixture, connect, numbers};

#[test]
fn a_repeated_command_stores_each_line_once_even_after_a_crash() {
    let mut fixture = Fixture::new("--partitions 3");
    fixture.run("topic create stream --partitions 3");
    for (command, topic) in [("queue put", "q"), ("produce", "stream")] {
        let line = format!("{command} {topic} --dedup-id import --acks acks");
        assert!(!fixture.pipe(&line, &numbers(12)).contains("duplicate"));
        let first = fixture.lines("acks");
        fixture.broker.kill();
        fixture.broker = fixture.broker.start_again(&fixture.scratch);

        let report: Value = serde_json::from_str(&fixture.pipe(&format!("{line} --json"), &numbers(20))).unwrap();
        assert_eq!(json!([report["acknowledged"], report["duplicates"]]), json!([20, 12]));
        assert_eq!(fixture.lines("acks")[..12], first);
        let (partition, offset) = (&report["repeats"][0]["partition"], &report["repeats"][0]["offset"]);
        assert_eq!(format!("1 {partition} {offset}"), first[0]);
        assert!(fixture.pipe(&line, "0\n").contains(&format!("line 1 repeats partition {partition} offset {offset}")));
        assert_eq!(fixture.run(&format!("queue peek {topic}")).lines().count(), 20);
    }
}

#[tokio::test]
async fn every_record_of_a_mixed_batch_gets_its_own_receipt() {
    for compression in [Codec::None, Codec::Zstd] {
        let fixture = Fixture::new("");
        fixture.pipe("queue put q --dedup-id a", "first\n");
        let config = ProducerConfig { compression, ..ProducerConfig::default() };
        let client = connect(&fixture.broker.client).await;
        let producer = client.producer("q", config).await.unwrap();
        // A mixed batch, one of repeats only, and one that shows that the producer's sequence continues.
        let batches: [&[(&str, u64, bool)]; 3] = [
            &[("", 1, false), ("a", 0, true), ("b", 2, false), ("b", 2, true), ("", 3, false), ("c", 4, false)],
            &[("c", 4, true), ("a", 0, true)],
            &[("d", 5, false)],
        ];
        for batch in batches {
            let record =
                |id: &'static str| if id.is_empty() { Record::new("-") } else { Record::new(id).with_dedup_id(id) };
            let deliveries: Vec<_> =
                batch.iter().map(|(id, ..)| producer.try_send(None, record(id)).unwrap()).collect();
            for (delivery, expected) in deliveries.into_iter().zip(batch) {
                let receipt = delivery.await.unwrap();
                assert_eq!((expected.0, receipt.offset.unwrap().0, receipt.duplicate), *expected);
            }
        }
        assert_eq!(fixture.run("queue peek q"), "first\n-\nb\n-\nc\nd\n");
    }
}
