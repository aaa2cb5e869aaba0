//! Lets a log's readers use its table while its writer or the collector waits for the disk.

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard};

use super::lock;
use super::table::Table;
use crate::disk::DiskResult;

/// A table, and its copy for readers.
#[derive(Debug)]
pub(super) struct VersionedTable {
    /// Orders the changes to one log's files.
    current: Mutex<Table>,
    published: Mutex<Published>,
}

#[derive(Default, Debug)]
struct Published {
    /// `None` until its tail is known, and during a rewrite.
    table: Option<Table>,
    rewrites: u64,
}

/// Publishes the table when it is dropped.
pub(super) struct Change<'a> {
    table: MutexGuard<'a, Table>,
    published: &'a Mutex<Published>,
}

impl VersionedTable {
    pub(super) fn new(table: Table) -> Self {
        Self { current: Mutex::new(table), published: Mutex::default() }
    }

    /// Starts a change that keeps every reference.
    pub(super) fn extend(&self) -> Change<'_> {
        Change { table: lock(&self.current), published: &self.published }
    }

    /// Starts a change that may drop references.
    pub(super) fn rewrite(&self) -> Change<'_> {
        let change = self.extend();
        let mut published = lock(&self.published);
        *published = Published { table: None, rewrites: published.rewrites + 1 };
        change
    }

    /// Reads references without a lock, and again with it if their file was rewritten or renamed meanwhile.
    pub(super) fn read<T>(&self, read: impl Fn(&mut Table) -> DiskResult<T>) -> DiskResult<T> {
        let copy = {
            let published = lock(&self.published);
            published.table.clone().map(|table| (table, published.rewrites))
        };
        if let Some((mut table, rewrites)) = copy {
            let result = read(&mut table);
            if lock(&self.published).rewrites == rewrites && !result.as_ref().is_err_and(|error| error.is_missing()) {
                return result;
            }
        }
        read(&mut self.extend())
    }
}

impl Deref for Change<'_> {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}

impl DerefMut for Change<'_> {
    fn deref_mut(&mut self) -> &mut Table {
        &mut self.table
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        lock(self.published).table = self.table.knows_tail().then(|| self.table.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published() -> VersionedTable {
        let table = VersionedTable::new(Table::new("log"));
        table.extend().counted = 1;
        table
    }

    #[test]
    fn a_reader_does_not_wait_for_an_append_or_a_sync() {
        let table = published();
        let mut change = table.extend();
        change.counted = 2;
        assert_eq!(table.read(|table| Ok(table.counted)), Ok(1));
        drop(change);
        assert_eq!(table.read(|table| Ok(table.counted)), Ok(2));
    }

    #[test]
    fn a_read_during_a_rewrite_is_repeated() {
        let table = published();
        let read = table.read(|seen| {
            if seen.counted == 1 {
                table.rewrite().counted = 0;
            }
            Ok(seen.counted)
        });
        assert_eq!(read, Ok(0));
    }
}
