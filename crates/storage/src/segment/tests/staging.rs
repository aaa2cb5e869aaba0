//! Staged frames: invisible until adopted, and gone without a trace once discarded.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Append(usize),
    /// A start finds staged batches of these sizes.
    Stage(Vec<usize>),
    Commit(usize),
    /// Keeps so many staged batches.
    Replace(usize),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let batches = proptest::collection::vec(0..9_000_usize, 1..8);
    prop_oneof![
        (0..5_000_usize).prop_map(Step::Append),
        batches.prop_map(Step::Stage),
        (1..4_usize).prop_map(Step::Commit),
        (0..3_usize).prop_map(Step::Replace),
        Just(Step::Restart),
    ]
}

fn take(log: &mut Log<MemoryDisk>, staged: &mut Vec<StoredBatch>, step: Step) {
    match step {
        Step::Append(size) if staged.is_empty() => log.push(1, size, 1),
        Step::Stage(sizes) if staged.is_empty() => {
            for size in sizes {
                let end = log.segments.end();
                let batch = batch(LogPoint { index: LogIndex(end.index.0 + 1), term: Term(1), ..end }, 2, size, 1);
                log.write_padded(&[(batch.clone(), frame::VERSION_STAGED)]);
                staged.push(batch);
            }
            take(log, staged, Step::Restart);
        }
        Step::Append(_) | Step::Stage(_) => {}
        Step::Commit(count) => {
            log.appended.extend(staged.drain(..count.min(staged.len())));
            log.segments.adopt(log.appended.last().map_or(Offset(0), StoredBatch::end_offset));
        }
        Step::Replace(kept) => {
            if let Some(first) = staged.split_off(kept.min(staged.len())).first() {
                log.segments.unstage(first.base_offset);
            }
        }
        Step::Restart => {
            let mut survey = Segments::survey(&log.disk, log.config.clone(), Limit::None).unwrap();
            let committed = survey.unconfirmed().len() - staged.len();
            assert_eq!(survey.stage_after(&log.disk, committed).unwrap(), *staged);
            let (segments, report) = survey.settle(&log.disk).unwrap();
            assert_eq!(report.findings(), Vec::<String>::new());
            log.segments = segments;
        }
    }
    while let Some(op) = log.segments.discard() {
        log.run(&[op]);
        log.segments.discarded(Ok(()));
    }
    log.seal_all();
}

proptest! {
    #[test]
    fn the_log_is_exactly_what_was_committed(steps in proptest::collection::vec(step(), 1..40)) {
        let (mut log, mut staged) = (Log::new(config(30_000, 3_000)), Vec::new());
        for step in steps {
            take(&mut log, &mut staged, step);
            prop_assert_eq!(log.read_all(), log.appended.clone());
            prop_assert_eq!(log.segments.staged_end(), staged.last().map(StoredBatch::end));
        }
    }
}

#[test]
fn retention_keeps_the_segment_that_has_staged_frames() {
    let (mut log, mut staged) = (Log::new(config(30_000, 3_000)), Vec::new());
    take(&mut log, &mut staged, Step::Append(10));
    take(&mut log, &mut staged, Step::Stage(vec![10]));
    let policy = Retention { max_age_ms: Some(0), ..Retention::default() };
    log.expire(WallMs(i64::MAX), &policy, None);
    assert_eq!(log.segments.count(), 1);
    take(&mut log, &mut staged, Step::Commit(1));
    log.expire(WallMs(i64::MAX), &policy, None);
    assert_eq!(log.segments.count(), 0);
}
