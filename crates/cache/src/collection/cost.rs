//! Estimates the CPU time of an operation before it runs, so that a shard can hand long ones to a worker thread.

use lockgate_wire::elements::Unpack;
use lockgate_wire::proto::{ElementAction, ElementOp, ValueType};

use super::read::{MAX_SCANNED, limit, positions, ranks};
use super::{Collection, stream};
use crate::Item;

/// The times for one element: to pass it, to return it to a client, and to find or change it in a tree.
const PASS_NS: u64 = 15;
const RETURN_NS: u64 = 100;
const SEEK_NS: u64 = 400;
const COPIED_BYTES_PER_NS: u64 = 2;

/// The estimate for a validated operation. `item` is called only if the stored value matters.
pub fn cost_ns<'a>(op: &ElementOp, arguments: Unpack<'_>, item: impl FnOnce() -> Option<&'a Item>) -> u64 {
    use ElementAction as Action;
    let (action, value_type) = (op.action(), op.value_type());
    let is_list = value_type == ValueType::List;
    match action {
        Action::Count | Action::Rank | Action::Replace | Action::Copy | Action::Move => return SEEK_NS,
        Action::Increment | Action::IncrementDecimal => return SEEK_NS,
        Action::Pop | Action::Sample if limit(op, 1) <= 1 => return SEEK_NS,
        Action::Add if is_list => return arguments.count() as u64 * RETURN_NS,
        Action::Add | Action::Get | Action::Remove if !is_list => return arguments.count() as u64 * SEEK_NS,
        Action::WriteBytes => {
            let (len, copied) = item().map_or((0, 0), |item| (item.string_len(), item.copied_by_write()));
            return SEEK_NS + (op.offset.saturating_sub(len as u64) + copied as u64) / COPIED_BYTES_PER_NS;
        }
        Action::ReadBytes => {
            return limit(op, usize::MAX).min(item().map_or(0, Item::string_len)) as u64 / COPIED_BYTES_PER_NS;
        }
        _ => {}
    }
    let Some(stored) = item().and_then(Item::collection).filter(|stored| stored.value_type == value_type) else {
        return SEEK_NS;
    };
    let stored = &*stored;
    let len = stored.len();
    let copy_ns = stored.bytes / len.max(1) as u64 / COPIED_BYTES_PER_NS;
    if value_type == ValueType::Stream {
        let each_ns = match action {
            Action::StreamAdd | Action::StreamTrim | Action::GroupDestroy => 2 * PASS_NS,
            Action::StreamRange => SEEK_NS + copy_ns,
            _ => 4 * SEEK_NS + copy_ns,
        };
        return 2 * SEEK_NS + stream::visited(stored, op, arguments) as u64 * each_ns;
    }
    let removal_ns = if is_list { PASS_NS } else { 2 * SEEK_NS };
    let selected = || if stored.is_small() { len } else { ranks(stored, op, arguments).len() };
    let (count, each_ns) = match action {
        Action::Range => (selected(), RETURN_NS + copy_ns),
        Action::Scan => (limit(op, 1).min(MAX_SCANNED as usize).min(len), RETURN_NS + copy_ns),
        Action::Sample => (limit(op, 1).min(if op.repeats { u32::MAX as usize } else { len }), SEEK_NS + copy_ns),
        Action::Pop => (limit(op, 1).min(len), removal_ns + RETURN_NS + copy_ns),
        Action::RemoveRange => (ranks(stored, op, arguments).len(), removal_ns + copy_ns),
        Action::Trim => (len - selected(), removal_ns + copy_ns),
        _ => (searched(stored, op, arguments), PASS_NS + copy_ns.min(SEEK_NS) / 8),
    };
    SEEK_NS + count as u64 * each_ns
}

/// The most elements that a search in a list examines. A worker usually finds its job near the end where it starts.
fn searched(list: &Collection, op: &ElementOp, mut arguments: Unpack<'_>) -> usize {
    const PROBED: usize = 256;
    let is_insert = op.action() == ElementAction::Insert;
    let stops_at_first = is_insert || (op.limit == Some(1) && op.offset == 0);
    let mut near = positions(list, arguments.next().unwrap_or_default(), op.reverse && !is_insert, PROBED);
    if list.len() > PROBED && stops_at_first && near.next().is_some() { PROBED } else { list.len() }
}
