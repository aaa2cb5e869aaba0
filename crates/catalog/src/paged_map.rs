//! An ordered map whose copies share the pages that they have not changed.
//!
//! Changing a copy costs one page and the list of pages, and comparing two copies skips the shared pages.

use std::borrow::Borrow;
use std::sync::Arc;

/// A page with more entries is split.
const PAGE_ENTRIES: usize = 512;

type Page<K, V> = Arc<Vec<(K, V)>>;

#[derive(Clone, Debug)]
pub(crate) struct PagedMap<K, V> {
    /// In key order. None is empty.
    pages: Arc<Vec<Page<K, V>>>,
    len: usize,
}

impl<K, V> Default for PagedMap<K, V> {
    fn default() -> Self {
        Self { pages: Arc::default(), len: 0 }
    }
}

/// Page boundaries depend on the history, so only the entries are compared.
impl<K: Ord + Clone, V: PartialEq + Clone> PartialEq for PagedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.unshared(other).all(|(key, value)| other.get(key) == Some(value))
    }
}

impl<K: Ord + Clone, V: Eq + Clone> Eq for PagedMap<K, V> {}

impl<K: Ord + Clone, V: Clone> PagedMap<K, V> {
    /// The page that a key belongs to, and its position there: `Ok` if it is present.
    fn locate<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let page = self.pages.partition_point(|page| page[0].0.borrow() <= key).saturating_sub(1);
        let search = |page: &Page<K, V>| page.binary_search_by(|(other, _)| other.borrow().cmp(key));
        (page, self.pages.get(page).map_or(Err(0), search))
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (page, at) = self.locate(key);
        at.ok().map(|at| &self.pages[page][at].1)
    }

    /// Returns the value that it replaces.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (page, at) = self.locate(&key);
        let pages = Arc::make_mut(&mut self.pages);
        if pages.is_empty() {
            pages.push(Page::default());
        }
        let entries = Arc::make_mut(&mut pages[page]);
        match at {
            Ok(at) => return Some(std::mem::replace(&mut entries[at].1, value)),
            Err(at) => entries.insert(at, (key, value)),
        }
        self.len += 1;
        if entries.len() > PAGE_ENTRIES {
            let upper = entries.split_off(PAGE_ENTRIES / 2);
            entries.shrink_to_fit();
            pages.insert(page + 1, Arc::new(upper));
        }
        None
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (page, Ok(at)) = self.locate(key) else { return None };
        let pages = Arc::make_mut(&mut self.pages);
        let (_, value) = Arc::make_mut(&mut pages[page]).remove(at);
        self.len -= 1;
        // Small neighbours are merged, so that deletions do not leave a long list of tiny pages.
        if pages[page].is_empty() {
            pages.remove(page);
        } else if page > 0 && pages[page - 1].len() + pages[page].len() <= PAGE_ENTRIES / 2 {
            let upper = pages.remove(page);
            Arc::make_mut(&mut pages[page - 1]).extend(upper.iter().cloned());
        }
        Some(value)
    }

    /// In key order.
    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        let mut entries = self.pages.iter().flat_map(|page| page.iter());
        (0..self.len).map(move |_| &entries.next().expect("the pages hold `len` entries").1)
    }

    /// The values of all greater keys, in key order.
    pub(crate) fn values_after<'a, Q: Ord + ?Sized>(&'a self, key: &Q) -> impl Iterator<Item = &'a V> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let (page, at) = self.locate(key);
        let entries = self.pages[page..].iter().flat_map(|page| page.iter());
        entries.skip(at.map_or_else(|at| at, |at| at + 1)).map(|(_, value)| value)
    }

    /// The entries of this key and all greater ones, in key order.
    pub(crate) fn entries_from<'a, Q: Ord + ?Sized>(
        &'a self,
        key: &Q,
    ) -> impl Iterator<Item = &'a (K, V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let (page, Ok(at) | Err(at)) = self.locate(key);
        self.pages[page..].iter().flat_map(|page| page.iter()).skip(at)
    }

    /// The entry with the greatest key that is not above this one.
    pub(crate) fn at_or_before(&self, key: &K) -> Option<&(K, V)> {
        let (page, at) = self.locate(key);
        at.map_or_else(|at| at.checked_sub(1), Some).map(|at| &self.pages[page][at])
    }

    /// The [unshared](Self::unshared) entries, each with its value in `other`. Both are read in order, which is far
    /// cheaper than a lookup for each.
    pub(crate) fn compared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a K, &'a V, Option<&'a V>)> {
        let mut theirs = other.unshared(self).peekable();
        self.unshared(other).map(move |(key, value)| {
            while theirs.next_if(|(their, _)| their < key).is_some() {}
            let next = theirs.next_if(|(their, _)| their == key).map(|(_, value)| value);
            (key, value, next.or_else(|| other.get(key)))
        })
    }

    /// The entries of the pages that `other` does not share, in key order. They include every entry that differs.
    pub(crate) fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let pages = if Arc::ptr_eq(&self.pages, &other.pages) { &[] } else { &self.pages[..] };
        let mut theirs = other.pages.iter().peekable();
        let is_unshared = move |page: &&Page<K, V>| {
            while theirs.next_if(|their| !Arc::ptr_eq(their, page) && their[0].0 < page[0].0).is_some() {}
            theirs.next_if(|their| Arc::ptr_eq(their, page)).is_none()
        };
        pages.iter().filter(is_unshared).flat_map(|page| page.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn behaves_like_an_ordered_map_and_leaves_its_copies_unchanged(
            runs in prop::collection::vec((any::<bool>(), 0..3_000_u32, 1..900_u32), 1..16),
        ) {
            let (mut map, mut model) = (PagedMap::default(), BTreeMap::new());
            for (run, (inserts, first, count)) in runs.into_iter().enumerate() {
                let (copy, model_before) = (map.clone(), model.clone());
                for key in first..first + count {
                    if inserts {
                        prop_assert_eq!(map.insert(key, (key, run)), model.insert(key, (key, run)));
                    } else {
                        prop_assert_eq!(map.remove(&key), model.remove(&key));
                    }
                }
                prop_assert!(map.values().eq(model.values()) && copy.values().eq(model_before.values()));
                prop_assert!(map.values_after(&count).eq(model.range(count + 1..).map(|(_, value)| value)));
                let entry = |(key, value): &(u32, (u32, usize))| (*key, *value);
                prop_assert!(map.entries_from(&count).map(entry).eq(model.range(count..).map(|(k, v)| (*k, *v))));
                let before = model.range(..=count).next_back().map(|(k, v)| (*k, *v));
                prop_assert_eq!(map.at_or_before(&count).map(entry), before);
                prop_assert_eq!(map == copy, model == model_before);
                let changed = map.unshared(&copy).filter(|(key, value)| copy.get(key) != Some(value));
                let expected = model.values().filter(|(_, written)| *written == run);
                prop_assert!(changed.map(|(_, value)| value).eq(expected));
            }
        }
    }

    #[test]
    fn one_change_unshares_one_page() {
        let mut map = PagedMap::default();
        (0..20_000).for_each(|key| _ = map.insert(key, 0));
        let copy = map.clone();
        assert_eq!(map.unshared(&copy).count(), 0);
        map.insert(7_000, 1);
        assert!((1..=PAGE_ENTRIES).contains(&map.unshared(&copy).count()));
    }
}
