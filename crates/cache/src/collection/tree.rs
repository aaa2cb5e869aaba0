//! A sequence of byte strings that finds an entry by its rank or, if it is kept sorted, by its bytes.
//!
//! It is a B-tree with counts, whose leaves are packed entries. A clone shares all nodes, and a later change copies one
//! path, so a snapshot or a transaction never copies a whole collection.

use std::cmp::Ordering;
use std::hint::black_box;
use std::iter::from_fn;
use std::ops::Range;
use std::sync::Arc;

use lockgate_wire::elements::Unpack;

/// A change rewrites its leaf, unless it can [`overwrite`] an entry. A larger entry has a leaf of its own.
const LEAF_BYTES: usize = 1024;
/// Neighbors that are this small together become one leaf.
const MERGED_BYTES: usize = LEAF_BYTES * 3 / 4;
const MAX_CHILDREN: usize = 32;
/// How many entries a backward iteration reads at a time.
const BACKWARD_ENTRIES: usize = 128;
const CACHE_LINE_BYTES: usize = 64;

#[derive(Clone)]
enum Body {
    Leaf(Arc<[u8]>),
    Branch(Arc<Vec<Tree>>),
}

/// Only a root is ever empty.
#[derive(Clone)]
pub(crate) struct Tree {
    /// The start of the first entry, which saves most descents during a search.
    prefix: u64,
    len: usize,
    body: Body,
}

fn prefix_of(entry: &[u8]) -> u64 {
    u64::from_be_bytes(entry.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 8];
        padded[..entry.len()].copy_from_slice(entry);
        padded
    }))
}

/// Loads a leaf's cache lines in parallel. A search alone waits for each in turn, since an entry locates the next.
fn prefetch(leaf: &[u8]) {
    black_box(leaf.iter().take(LEAF_BYTES).step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all ^ byte));
}

/// Replaces an entry in place. Returns false if the leaf is shared, or the sizes differ.
fn overwrite(leaf: &mut Arc<[u8]>, rank: usize, packed: &[u8]) -> bool {
    let Some(bytes) = Arc::get_mut(leaf) else { return false };
    let rest = skip(bytes, rank);
    let (start, end) = (bytes.len() - rest.len(), bytes.len() - skip(rest, 1).len());
    let fits = end - start == packed.len();
    if fits {
        bytes[start..end].copy_from_slice(packed);
    }
    fits
}

/// What follows the first `count` packed entries.
fn skip(packed: &[u8], count: usize) -> &[u8] {
    let mut entries = Unpack(packed);
    entries.by_ref().take(count).for_each(drop);
    entries.0
}

impl Default for Tree {
    fn default() -> Self {
        Self { prefix: 0, len: 0, body: Body::Leaf(Arc::default()) }
    }
}

impl Tree {
    /// The packed entries, if one leaf has them all.
    pub(super) fn as_leaf(&self) -> Option<&[u8]> {
        if let Body::Leaf(bytes) = &self.body { Some(bytes) } else { None }
    }

    pub(super) fn leaf(parts: &[&[u8]], len: usize) -> Self {
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, parts.iter().map(|part| part.len()).sum()).collect();
        let mut rest = Arc::get_mut(&mut bytes).expect("it is not shared yet");
        for part in parts {
            let (head, tail) = rest.split_at_mut(part.len());
            head.copy_from_slice(part);
            rest = tail;
        }
        Self { prefix: Unpack(&bytes).next().map_or(0, prefix_of), len, body: Body::Leaf(bytes) }
    }

    fn branch(children: Vec<Self>) -> Self {
        let len = children.iter().map(|child| child.len).sum();
        Self { prefix: children[0].prefix, len, body: Body::Branch(Arc::new(children)) }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    fn first(&self) -> Option<&[u8]> {
        match &self.body {
            Body::Leaf(bytes) => Unpack(bytes).next(),
            Body::Branch(children) => children[0].first(),
        }
    }

    /// The first entry that is not below `key`, and its rank.
    pub(crate) fn seek(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        let (prefix, mut node, mut next, mut rank) = (prefix_of(key), self, None, 0);
        let starts_below = |child: &Self| match child.prefix.cmp(&prefix) {
            Ordering::Equal => child.first() < Some(key),
            order => order.is_lt(),
        };
        loop {
            match &node.body {
                Body::Branch(children) => {
                    let at = children.partition_point(starts_below).saturating_sub(1);
                    rank += children[..at].iter().map(|child| child.len).sum::<usize>();
                    (node, next) = (&children[at], children.get(at + 1).or(next));
                }
                Body::Leaf(bytes) => {
                    prefetch(bytes);
                    // The first bytes decide most comparisons.
                    let is_at_key = |entry: &[u8]| prefix_of(entry).cmp(&prefix).then_with(|| entry.cmp(key)).is_ge();
                    return match Unpack(bytes).enumerate().find(|(_, entry)| is_at_key(entry)) {
                        Some((at, entry)) => (rank + at, Some(entry)),
                        None => (rank + node.len, next.and_then(Self::first)),
                    };
                }
            }
        }
    }

    /// The rest of the leaf that has this rank.
    fn leaf_from(&self, mut rank: usize) -> &[u8] {
        match &self.body {
            Body::Leaf(bytes) => skip(bytes, rank),
            Body::Branch(children) => {
                let at = child_at(children, &mut rank);
                children[at].leaf_from(rank)
            }
        }
    }

    pub(crate) fn range(&self, mut ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let mut leaf = Unpack::default();
        ranks.end = ranks.end.min(self.len);
        from_fn(move || {
            let rank = ranks.next()?;
            if leaf.0.is_empty() {
                leaf = Unpack(self.leaf_from(rank));
            }
            leaf.next()
        })
    }

    pub(crate) fn range_backward(&self, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let end = ranks.end;
        let part = move |start: usize| Vec::from_iter(self.range(start..end.min(start + BACKWARD_ENTRIES)));
        ranks.step_by(BACKWARD_ENTRIES).rev().flat_map(move |start| part(start).into_iter().rev())
    }

    /// Replaces the entry at `rank`, or inserts before it. `packed` is one packed entry.
    pub(crate) fn put(&mut self, rank: usize, replaces: bool, packed: &[u8]) {
        assert!(rank + usize::from(replaces) <= self.len && !packed.is_empty());
        let mut siblings = self.splice(rank..rank + usize::from(replaces), packed);
        if !siblings.is_empty() {
            siblings.insert(0, std::mem::take(self));
            *self = Self::branch(siblings);
        }
    }

    pub(crate) fn remove(&mut self, ranks: Range<usize>) {
        assert!(ranks.end <= self.len);
        if ranks.len() == self.len {
            *self = Self::default();
        } else if !ranks.is_empty() {
            assert!(self.splice(ranks, &[]).is_empty(), "a removal splits no node");
        }
        while let Body::Branch(children) = &self.body
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
    }

    /// Leaves at least one entry. Returns the nodes that have to follow this one.
    fn splice(&mut self, ranks: Range<usize>, added: &[u8]) -> Vec<Self> {
        let len = self.len - ranks.len() + usize::from(!added.is_empty());
        let children = match &mut self.body {
            Body::Branch(children) => Arc::make_mut(children),
            Body::Leaf(bytes) => {
                if ranks.len() == 1 && !added.is_empty() && overwrite(bytes, ranks.start, added) {
                    self.prefix = Unpack(bytes).next().map_or(0, prefix_of);
                    return Vec::new();
                }
                let (first, rest) = splice_leaf(bytes, self.len, ranks, added);
                *self = first;
                return rest;
            }
        };
        let (mut start, mut left) = (ranks.start, ranks.len());
        let first = child_at(children, &mut start);
        let mut at = first;
        loop {
            let count = left.min(children[at].len - start);
            if count == children[at].len && added.is_empty() {
                children.remove(at);
            } else {
                let siblings = children[at].splice(start..start + count, added);
                at += 1;
                for sibling in siblings {
                    children.insert(at, sibling);
                    at += 1;
                }
            }
            (start, left) = (0, left - count);
            if left == 0 {
                break;
            }
        }
        // An insertion that splits no child makes none smaller.
        if !ranks.is_empty() || at > first + 1 {
            (first.max(1)..=at).rev().for_each(|right| merge(children, right));
        }
        if children.len() <= MAX_CHILDREN {
            (self.prefix, self.len) = (children[0].prefix, len);
            return Vec::new();
        }
        let upper = Self::branch(children.split_off(children.len() / 2));
        children.shrink_to_fit();
        (self.prefix, self.len) = (children[0].prefix, len - upper.len);
        vec![upper]
    }
}

/// The child with this rank, which becomes relative to it. The rank after all entries belongs to the last child.
fn child_at(children: &[Tree], rank: &mut usize) -> usize {
    let mut at = 0;
    while at + 1 < children.len() && *rank >= children[at].len {
        *rank -= children[at].len;
        at += 1;
    }
    at
}

/// Joins a child with its left neighbor if both are small leaves.
fn merge(children: &mut Vec<Tree>, right: usize) {
    if let Some([one, other]) = children.get(right - 1..=right)
        && let (Body::Leaf(head), Body::Leaf(tail)) = (&one.body, &other.body)
        && head.len() + tail.len() <= MERGED_BYTES
    {
        children[right - 1] = Tree::leaf(&[head, tail], one.len + other.len);
        children.remove(right);
    }
}

/// The leaf that replaces one with `len` entries, and any that follow it.
fn splice_leaf(bytes: &Arc<[u8]>, len: usize, ranks: Range<usize>, added: &[u8]) -> (Tree, Vec<Tree>) {
    let from_start = if ranks.start == len { &[] } else { skip(bytes, ranks.start) };
    let (before, after) = (&bytes[..bytes.len() - from_start.len()], skip(from_start, ranks.len()));
    let (total, new_len) =
        (before.len() + added.len() + after.len(), len - ranks.len() + usize::from(!added.is_empty()));
    if total <= LEAF_BYTES || added.is_empty() || new_len == 1 {
        return (Tree::leaf(&[before, added, after], new_len), Vec::new());
    }
    // Growth at an end leaves full leaves behind, and copies no large neighbor.
    let unchanged = || Tree { prefix: Unpack(bytes).next().map_or(0, prefix_of), len, body: Body::Leaf(bytes.clone()) };
    if ranks == (0..0) {
        return (Tree::leaf(&[added], 1), vec![unchanged()]);
    }
    if ranks == (len..len) {
        return (unchanged(), vec![Tree::leaf(&[added], 1)]);
    }
    let mut leaves: Vec<_> = if added.len() > LEAF_BYTES / 2 {
        let parts = [(before, ranks.start), (added, 1), (after, len - ranks.end)];
        parts.into_iter().filter(|(_, len)| *len > 0).map(|(part, len)| Tree::leaf(&[part], len)).collect()
    } else {
        let all = [before, added, after].concat();
        let (mut upper, mut lower_len) = (Unpack(&all), 0);
        while upper.0.len() > total / 2 && lower_len + 1 < new_len {
            upper.next();
            lower_len += 1;
        }
        vec![Tree::leaf(&[&all[..total - upper.0.len()]], lower_len), Tree::leaf(&[upper.0], new_len - lower_len)]
    };
    (leaves.remove(0), leaves)
}

#[cfg(test)]
mod tests {
    use lockgate_wire::elements::pack;
    use proptest::prelude::*;

    use super::*;

    fn entry(number: u16) -> Vec<u8> {
        let padding = if number.is_multiple_of(50) { 3_000 } else { usize::from(number % 200) };
        [&[0; 7][..usize::from(number % 8)], &number.to_be_bytes(), &vec![1; padding]].concat()
    }

    fn leaves(tree: &Tree) -> Vec<*const u8> {
        match &tree.body {
            Body::Leaf(bytes) => vec![bytes.as_ptr()],
            Body::Branch(children) => children.iter().flat_map(leaves).collect(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn behaves_like_a_sorted_vector_and_clones_do_not_change(
            steps in proptest::collection::vec((0..100_u8, any::<u16>()), 0..2_500),
        ) {
            let (mut tree, mut model, mut frozen) = (Tree::default(), Vec::<Vec<u8>>::new(), None);
            for (step, number) in steps {
                let entry = entry(number);
                let rank = model.partition_point(|other| *other < entry);
                prop_assert_eq!(tree.seek(&entry), (rank, model.get(rank).map(Vec::as_slice)));
                let ranks = rank..model.len().min(rank + if step == 0 { 40 } else { 1 });
                if step < 15 {
                    tree.remove(ranks.clone());
                    model.drain(ranks);
                } else {
                    let replaces = step < 25 && rank < model.len();
                    tree.put(rank, replaces, &pack([&entry]));
                    model.splice(rank..rank + usize::from(replaces), [entry]);
                }
                if model.len() == 300 {
                    frozen = Some((tree.clone(), model.clone()));
                }
            }
            for (tree, model) in frozen.into_iter().chain([(tree, model)]) {
                prop_assert!(tree.len() == model.len() && tree.range(0..usize::MAX).eq(&model));
                let half = model.len() / 2;
                prop_assert!(tree.range_backward(half..model.len()).eq(model[half..].iter().rev()));
            }
        }
    }

    #[test]
    fn a_change_after_a_clone_copies_one_leaf() {
        let mut tree = Tree::default();
        (0..50_000_u32).for_each(|number| tree.put(tree.len(), false, &pack([number.to_be_bytes()])));
        let frozen = tree.clone();
        tree.put(25_000, true, &pack(["four"]));
        let (old, new) = (leaves(&frozen), leaves(&tree));
        assert_eq!(old.iter().zip(&new).filter(|(old, new)| old != new).count(), 1);
        tree.put(25_001, true, &pack(["five"]));
        assert_eq!(leaves(&tree), new, "a leaf that is not shared changes in place");
        assert!(tree.range(25_000..25_002).eq([b"four", b"five"]));
        assert!(frozen.range(25_000..25_002).eq([25_000, 25_001].map(u32::to_be_bytes).iter()));
        assert!(old.len() <= 50_000 * 5 / (LEAF_BYTES - 5) + 1, "appending fills the leaves");
    }
}
