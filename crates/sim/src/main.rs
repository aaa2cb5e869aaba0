//! `cargo sim`: replays a seed, shrinks a failing one, runs a range of seeds, or searches fresh ones.
//!
//! This is the only part of the simulator that uses threads and the real clock. Seeds run in parallel and in isolation.

mod options;
mod search;

use std::process::ExitCode;

use lockgate_sim::reduction::Reduction;
use lockgate_sim::{Outcome, shrink};
use options::Command;
use search::World;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let succeeded = match options::parse(std::env::args().skip(1)) {
        Ok(Command::Replay { seed, is_cluster, reduction, trace }) => {
            let world = World::of(is_cluster);
            report(&world.run(seed, &reduction, trace), world, &reduction)
        }
        Ok(Command::Shrink { seed, is_cluster }) => {
            let (world, whole) = (World::of(is_cluster), Reduction::default());
            let outcome = world.run(seed, &whole, false);
            let succeeded = report(&outcome, world, &whole);
            if !succeeded {
                report_shrunk(&outcome, world);
            }
            succeeded
        }
        Ok(Command::Range { seeds, jobs, is_cluster }) => search::range(seeds, jobs, World::of(is_cluster)),
        Ok(Command::Search { minutes, jobs, is_cluster }) => search::fresh(minutes, jobs, World::of(is_cluster)),
        Err(text) => {
            eprintln!("{text}\n\n{}", options::USAGE);
            return ExitCode::from(2);
        }
    };
    if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints the outcome of a full or reduced run. Returns whether all invariants held.
fn report(outcome: &Outcome, world: World, reduction: &Reduction) -> bool {
    println!(
        "seed {}: {:.1} simulated seconds, {} operations, {} batches acknowledged, {} processes, {}, {} steps, hash \
         {:016x}",
        outcome.seed,
        outcome.time as f64 / 1e9,
        outcome.operations,
        outcome.acknowledged,
        outcome.processes,
        outcome.faults,
        outcome.steps,
        outcome.hash
    );
    if let Some(violation) = &outcome.violation {
        let (seed, cluster, left) = (outcome.seed, world.argument(), reduction.arguments());
        println!("seed {seed} FAILED: {violation}\n  replay: cargo sim --seed {seed}{cluster}{left} --trace");
    }
    outcome.violation.is_none()
}

/// Shrinks a failed run and prints the result.
fn report_shrunk(failed: &Outcome, world: World) {
    let runs_max = world.shrinking_runs_max();
    println!("shrinking seed {} in at most {runs_max} runs", failed.seed);
    // The panic was already printed once; silence its repetitions.
    std::panic::set_hook(Box::new(|_| {}));
    let shrunk = shrink::shrink(failed, runs_max, &mut |reduction| world.run(failed.seed, reduction, false));
    drop(std::panic::take_hook());
    match shrunk {
        Some(shrunk) => {
            println!("after {} runs: {}", shrunk.runs, shrink::comparison(failed, &shrunk.outcome));
            report(&shrunk.outcome, world, &shrunk.reduction);
        }
        None => println!("the failure did not reproduce: the run is not deterministic"),
    }
}
