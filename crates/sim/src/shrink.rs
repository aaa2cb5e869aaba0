//! Shrinks a failing run: less load, fewer faults and a shorter duration, with the same invariant still failing.
//!
//! Delta debugging: parts are removed chunk by chunk, and the chunk size is halved after each pass. Every attempt
//! reruns the same seed. An attempt that fails for a different reason is discarded.

use std::collections::BTreeSet;

use crate::invariants::Violation;
use crate::outcome::Outcome;
use crate::reduction::{Part, Reduction, Source};
use crate::time::{MS, SECOND, Time};

/// The budget of runs for a single node: about 15 seconds.
pub const RUNS_MAX: u32 = 600;
/// The budget of runs for a cluster: a few minutes.
pub const CLUSTER_RUNS_MAX: u32 = 300;
/// The resolution of the bisection of the chaos phase. A smaller gain is not worth a run.
const CHAOS_STEP_MS: u64 = 250;

/// The result of shrinking.
pub struct Shrunk {
    /// The smallest failing run.
    pub reduction: Reduction,
    /// Its outcome.
    pub outcome: Outcome,
    /// The number of runs used.
    pub runs: u32,
}

struct Search<'a> {
    run: &'a mut dyn FnMut(&Reduction) -> Outcome,
    violation: Violation,
    reduction: Reduction,
    outcome: Outcome,
    runs: u32,
    runs_max: u32,
}

/// Shrinks a failed run in at most `runs_max` reduced runs of its seed. Returns `None` if the failure does not
/// reproduce.
pub fn shrink(failed: &Outcome, runs_max: u32, run: &mut dyn FnMut(&Reduction) -> Outcome) -> Option<Shrunk> {
    let violation = failed.violation.clone()?;
    let reduction = whole(failed);
    let mut search =
        Search { run, violation, reduction: reduction.clone(), outcome: failed.clone(), runs: 0, runs_max };
    if !search.attempt(reduction) {
        return None;
    }
    loop {
        let before = (search.parts().len(), search.reduction.chaos_ms);
        search.shorten();
        search.drop_sources();
        // Faults go first: there are few, and each remaining one must be understood when debugging.
        search.drop_chunks(|source| !matches!(source, Source::Client(_)));
        search.drop_chunks(|source| matches!(source, Source::Client(_)));
        if (search.parts().len(), search.reduction.chaos_ms) == before || search.runs >= runs_max {
            break;
        }
    }
    let Search { reduction, outcome, runs, .. } = search;
    Some(Shrunk { reduction, outcome, runs })
}

/// The reduction that keeps every part, and so reproduces the full run.
pub fn whole(outcome: &Outcome) -> Reduction {
    Reduction { only: Some(parts_of(outcome)), chaos_ms: Some(outcome.chaos.div_ceil(MS)) }
}

/// All removable parts of a run.
fn parts_of(outcome: &Outcome) -> BTreeSet<Part> {
    let seconds = (outcome.chaos.min(outcome.time) / SECOND) as u32;
    let clients = (0..outcome.clients).flat_map(|client| (0..=seconds).map(move |s| (Source::Client(client), s)));
    let faults = outcome.opportunities.iter().flat_map(|(source, count)| (0..*count).map(|number| (*source, number)));
    clients.chain(faults).collect()
}

/// Drops the parts that the run never reached, which does not change the run. Each client keeps at least its first
/// part, because a client without parts never connects, and that would be a different run.
fn without_unreached(parts: &BTreeSet<Part>, outcome: &Outcome) -> BTreeSet<Part> {
    let mut left: BTreeSet<Part> = parts.intersection(&parts_of(outcome)).copied().collect();
    for (source, number) in parts {
        let is_left = left.range((*source, 0)..=(*source, u32::MAX)).next().is_some();
        if matches!(source, Source::Client(_)) && !is_left {
            left.insert((*source, *number));
        }
    }
    left
}

impl Search<'_> {
    fn parts(&self) -> &BTreeSet<Part> {
        const NONE: &BTreeSet<Part> = &BTreeSet::new();
        self.reduction.only.as_ref().unwrap_or(NONE)
    }

    /// Adopts a reduction, minus its unreached parts, if it fails like the full run.
    fn attempt(&mut self, candidate: Reduction) -> bool {
        self.attempt_within(candidate, Time::MAX)
    }

    /// Like `attempt`, but the run must also end within `bound`.
    fn attempt_within(&mut self, mut candidate: Reduction, bound: Time) -> bool {
        if self.runs >= self.runs_max {
            return false;
        }
        self.runs += 1;
        let outcome = (self.run)(&candidate);
        let is_alike = outcome.violation.as_ref().is_some_and(|violation| violation.is_same_failure(&self.violation));
        let fails = is_alike && outcome.time <= bound;
        if fails {
            candidate.only = candidate.only.map(|parts| without_unreached(&parts, &outcome));
            (self.reduction, self.outcome) = (candidate, outcome);
        }
        fails
    }

    fn attempt_without(&mut self, parts: &[Part]) -> bool {
        let mut candidate = self.reduction.clone();
        if let Some(only) = &mut candidate.only {
            only.retain(|part| !parts.contains(part));
        }
        self.attempt(candidate)
    }

    /// Shortens the chaos phase by bisection. A failure during the phase needs none of the remainder, and a later
    /// failure may need less of it.
    fn shorten(&mut self) {
        let (mut low, mut high) = (0, self.reduction.chaos_ms.unwrap_or_default());
        if self.outcome.time < high * MS {
            high = self.outcome.time.div_ceil(MS);
            let shorter = Reduction { chaos_ms: Some(high), ..self.reduction.clone() };
            if !self.attempt(shorter) {
                return;
            }
        }
        while high - low > CHAOS_STEP_MS {
            let middle = low.midpoint(high);
            let shorter = Reduction { chaos_ms: Some(middle), ..self.reduction.clone() };
            if self.attempt_within(shorter, self.outcome.time) { high = middle } else { low = middle }
        }
    }

    /// Tries to remove whole clients and whole kinds of faults.
    fn drop_sources(&mut self) {
        let sources: BTreeSet<Source> = self.parts().iter().map(|(source, _)| *source).collect();
        for source in sources {
            let parts = self.parts_from(|of| of == source);
            self.attempt_without(&parts);
        }
    }

    fn parts_from(&self, is_selected: impl Fn(Source) -> bool) -> Vec<Part> {
        self.parts().iter().filter(|(source, _)| is_selected(*source)).copied().collect()
    }

    /// Tries to remove ever smaller chunks of these sources' parts, down to single parts.
    fn drop_chunks(&mut self, is_selected: impl Fn(Source) -> bool) {
        let mut parts = self.parts_from(&is_selected);
        let mut size = parts.len().div_ceil(2);
        while size > 0 && self.runs < self.runs_max {
            for chunk in parts.chunks(size) {
                // An earlier attempt may have removed some of them.
                let chunk: Vec<Part> = chunk.iter().filter(|part| self.parts().contains(part)).copied().collect();
                if !chunk.is_empty() {
                    self.attempt_without(&chunk);
                }
            }
            parts = self.parts_from(&is_selected);
            size = if size == 1 { 0 } else { size.div_ceil(2).min(parts.len()) };
        }
    }
}

/// Summarizes how much the run shrank.
pub fn comparison(before: &Outcome, after: &Outcome) -> String {
    let seconds = |time: Time| time as f64 / SECOND as f64;
    format!(
        "{} -> {} operations, {} -> {} faults, {:.1} -> {:.1} simulated seconds, {} -> {} steps",
        before.operations,
        after.operations,
        before.faults.total(),
        after.faults.total(),
        seconds(before.time),
        seconds(after.time),
        before.steps,
        after.steps
    )
}

/// Parses and runs the printed replay arguments as a user would, and asserts that they reproduce the run.
#[cfg(test)]
pub(crate) fn replay_as_printed(shrunk: &Shrunk, run: &mut dyn FnMut(&Reduction) -> Outcome) {
    let arguments = shrunk.reduction.arguments();
    let words: Vec<&str> = arguments.split_whitespace().collect();
    let ["--only", parts, "--stir", chaos] = words[..] else { panic!("{arguments}") };
    let reduction = Reduction { only: crate::reduction::parse_parts(parts).ok(), chaos_ms: chaos.parse().ok() };
    assert_eq!(reduction, shrunk.reduction);
    let replayed = run(&reduction);
    assert_eq!(replayed.hash, shrunk.outcome.hash, "seed {}{arguments}", replayed.seed);
    assert_eq!(replayed.violation, shrunk.outcome.violation);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run that fails if it keeps all `needed` parts and its chaos phase lasts at least `chaos_ms`.
    fn fails_with(needed: &[Part], chaos_ms: u64) -> impl FnMut(&Reduction) -> Outcome {
        let needed: Vec<Part> = needed.to_vec();
        move |reduction: &Reduction| {
            let actual_chaos_ms = reduction.chaos_ms.unwrap_or(60_000);
            let fails = actual_chaos_ms >= chaos_ms && needed.iter().all(|part| reduction.keeps(*part));
            let violation =
                fails.then(|| Violation { invariant: "bounds_hold", at: 0, text: format!("{}", needed.len()) });
            Outcome {
                violation,
                clients: 12,
                opportunities: [(Source::Node, 20), (Source::Link, 300)].into(),
                chaos: actual_chaos_ms * MS,
                time: 70 * SECOND,
                ..Outcome::default()
            }
        }
    }

    #[test]
    fn shrinking_removes_unneeded_parts() {
        let needed = [(Source::Client(0), 3), (Source::Client(7), 4), (Source::Link, 250), (Source::Node, 11)];
        let mut run = fails_with(&needed, 5_100);
        let failed = run(&Reduction::default());
        let shrunk = shrink(&failed, RUNS_MAX, &mut run).unwrap();
        assert_eq!(shrunk.reduction.only, Some(needed.into()));
        let chaos_ms = shrunk.reduction.chaos_ms.unwrap();
        assert!((5_100..5_100 + CHAOS_STEP_MS).contains(&chaos_ms), "{chaos_ms}");
        assert!(shrunk.runs < RUNS_MAX, "{} runs", shrunk.runs);
    }

    #[test]
    fn a_needed_client_is_kept_even_if_its_seconds_are_not_reached() {
        // The client connects at the start, and the failure precedes its only remaining second.
        let mut run = |reduction: &Reduction| {
            let is_there = reduction.has(Source::Client(3));
            let violation = is_there.then(|| Violation { invariant: "bounds_hold", at: 0, text: String::new() });
            let time = if reduction.keeps((Source::Client(3), 5)) { 60 * SECOND } else { 2 * SECOND };
            Outcome { violation, clients: 4, chaos: 60 * SECOND, time, ..Outcome::default() }
        };
        let failed = run(&Reduction::default());
        let shrunk = shrink(&failed, RUNS_MAX, &mut run).unwrap();
        assert!(run(&shrunk.reduction).violation.is_some(), "{:?}", shrunk.reduction);
        assert_eq!(shrunk.reduction.only.map(|parts| parts.len()), Some(1));
    }

    #[test]
    fn a_different_violation_is_not_a_reproduction() {
        let mut other = fails_with(&[(Source::Node, 1)], 0);
        let mut failed = other(&Reduction::default());
        failed.violation = Some(Violation { invariant: "rejected_batches_never_appear", at: 0, text: String::new() });
        assert!(shrink(&failed, RUNS_MAX, &mut other).is_none());
    }

    #[test]
    fn a_search_ends_when_its_runs_are_used_up() {
        let needed: Vec<Part> = (0..300).map(|number| (Source::Link, number)).collect();
        let mut run = fails_with(&needed, 60_000);
        let failed = run(&Reduction::default());
        let mut runs = 0;
        let mut counted = |reduction: &Reduction| {
            runs += 1;
            run(reduction)
        };
        let shrunk = shrink(&failed, RUNS_MAX, &mut counted).unwrap();
        assert_eq!(shrunk.runs, runs);
        assert!(runs <= RUNS_MAX);
    }
}
