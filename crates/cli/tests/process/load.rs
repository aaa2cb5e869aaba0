//! A producer that goes on whatever happens to the broker, and an exact account of what was acknowledged to it.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use crate::support::{Broker, Scratch, bound_arg, shown};

/// The line with this number, from 1.
fn line(number: usize, bytes: usize) -> String {
    format!("{number}:{}", "x".repeat(bytes))
}

/// Lines that are produced to topic `t` with one partition until somebody ends it; the producer is killed when dropped.
pub(crate) struct Load {
    /// `None` once it was ended in order, as with the feeder.
    producer: Option<Child>,
    feeder: Option<JoinHandle<usize>>,
    is_over: Arc<AtomicBool>,
    acks: PathBuf,
    line_bytes: usize,
}

impl Load {
    /// Begins with lines and batches of this size.
    pub(crate) fn begin(scratch: &Scratch, broker: &Broker, line_bytes: usize, batch_bytes: usize) -> Self {
        Self::begin_by(scratch.lockgate(broker, &[]), scratch, line_bytes, batch_bytes)
    }

    /// The same by a command that lacks only the arguments, runs in the scratch directory and knows the broker.
    pub(crate) fn begin_by(mut producer: Command, scratch: &Scratch, line_bytes: usize, batch_bytes: usize) -> Self {
        let batch_bytes = batch_bytes.to_string();
        producer.args(["produce", "t", "--acks", "acks", "--timeout", &bound_arg(60), "--batch-bytes", &batch_bytes]);
        let producer = producer.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut producer = producer.spawn().unwrap();
        let mut input = producer.stdin.take().unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_over);
        let feeder = std::thread::spawn(move || {
            // Ends also when the producer does not take any more.
            let ends = |number: &usize| {
                told.load(Ordering::Relaxed) || writeln!(input, "{}", line(*number, line_bytes)).is_err()
            };
            (1..).find(ends).unwrap() - 1
        });
        let (producer, feeder) = (Some(producer), Some(feeder));
        Self { producer, feeder, is_over, acks: scratch.file("acks"), line_bytes }
    }

    /// How many lines are acknowledged by now.
    pub(crate) fn acknowledged(&self) -> usize {
        std::fs::read_to_string(&self.acks).unwrap_or_default().lines().count()
    }

    /// Ends it in order: every line was acknowledged, and is read back once, in order, with nothing else. Gives how many.
    pub(crate) fn end(mut self, scratch: &Scratch, broker: &Broker) -> usize {
        self.is_over.store(true, Ordering::Relaxed);
        let fed = self.feeder.take().unwrap().join().unwrap();
        let output = self.producer.take().unwrap().wait_with_output().unwrap();
        assert!(output.status.success(), "{}\n{}", shown(&output), broker.log());
        let acks = std::fs::read_to_string(&self.acks).unwrap();
        assert_eq!(acks.lines().count(), fed, "each line is acknowledged once");
        check(scratch, broker, fed, self.line_bytes);
        fed
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(producer) = &mut self.producer {
            drop(producer.kill());
            drop(producer.wait());
        }
    }
}

fn check(scratch: &Scratch, broker: &Broker, lines: usize, bytes: usize) {
    let found = scratch.run(broker, &["consume", "t"]);
    for (number, found) in (1..).zip(found.lines()) {
        assert!(found == line(number, bytes), "line {number} is {:.40}\n{}", found, broker.log());
    }
    assert_eq!(found.lines().count(), lines, "{}", broker.log());
}
