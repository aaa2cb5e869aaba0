//! The HyperLogLog commands. PFCOUNT does not cache its estimate in the value, so it only reads.

pub(crate) mod sketch;

use bytes::Bytes;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheOp};

use self::sketch::{Sketch, add_dense, is_dense};
use crate::commands::Command;
use crate::composite::{KeySpec, Ran, reading, storing};
use crate::interpreter::{Execution, Stop};

/// The time to decode one value.
const MERGE_NS: usize = 30_000;
/// Changed bytes this close together share an operation.
const GAP_BYTES: usize = 128;

pub(crate) static COMMANDS: &[Command] = &[
    storing("pfadd", -2, KeySpec::First(1), |run, words, replies| {
        add(run, &words[0], &words[1..]).map(|has_changed| replies.integer(has_changed.into()))
    }),
    reading("pfcount", -2, KeySpec::From(0), |run, keys, replies| {
        merged(run, keys).map(|sketch| replies.integer(sketch.estimate()))
    }),
    storing("pfmerge", -2, KeySpec::From(0), |run, keys, replies| {
        let sketch = merged(run, keys)?;
        store(run, &keys[0], &sketch).map(|()| replies.status("OK"))
    }),
];

fn merged(run: &mut Execution<'_>, keys: &[Bytes]) -> Result<Sketch, Stop> {
    run.check_budget(keys.len() * MERGE_NS, 0)?;
    let mut sketch = Sketch::empty();
    for key in keys {
        run.string(key)?.iter().try_for_each(|value| sketch.merge(value))?;
    }
    Ok(sketch)
}

fn store(run: &mut Execution<'_>, key: &Bytes, sketch: &Sketch) -> Ran {
    let expiry = Some(Expiry::KeepTtl(true));
    run.execute(CacheOp { value: sketch.encode().into(), expiry, ..run.op(CacheAction::Put, key) }).map(drop)
}

fn add(run: &mut Execution<'_>, key: &Bytes, elements: &[Bytes]) -> Result<bool, Stop> {
    let stored = run.string(key)?;
    if let Some(value) = &stored
        && is_dense(value)?
    {
        let (mut value, mut changed) = (value.to_vec(), Vec::new());
        elements.iter().for_each(|element| add_dense(&mut value, element, &mut changed));
        changed.sort_unstable();
        for span in changed.chunk_by(|one, next| next - one <= GAP_BYTES) {
            run.write_bytes(key, span[0], &value[span[0]..=span[span.len() - 1]])?;
        }
        return Ok(!changed.is_empty());
    }
    let (mut sketch, mut has_changed) = (Sketch::empty(), stored.is_none());
    stored.iter().try_for_each(|value| sketch.merge(value))?;
    elements.iter().for_each(|element| has_changed |= sketch.add(element));
    if has_changed {
        store(run, key, &sketch)?;
    }
    Ok(has_changed)
}
