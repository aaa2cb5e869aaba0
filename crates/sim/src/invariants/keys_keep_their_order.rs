//! A library reader receives one producer's records with the same key in send order, even if the key moved to another
//! partition in between.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{BatchNo, ClientNo, Event, Facts, KEYED_CHAIN, Observation};

#[derive(Default)]
pub(super) struct KeysKeepTheirOrder {
    /// The chain of each keyed batch, one chain per producer and key. Batches are numbered in send order.
    chains: BTreeMap<BatchNo, u64>,
    /// The clients that use the client library.
    libraries: BTreeSet<ClientNo>,
    read: BTreeMap<(ClientNo, u64), BatchNo>,
}

impl Invariant for KeysKeepTheirOrder {
    fn name(&self) -> &'static str {
        "keys_keep_their_order"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Sent { batch, chain, .. } if chain & KEYED_CHAIN != 0 => {
                self.chains.insert(*batch, *chain);
                self.libraries.insert(event.client);
            }
            Observation::Read { partition, batches, .. } if self.libraries.contains(&event.client) => {
                for placed in batches {
                    let Some(chain) = self.chains.get(&placed.batch) else { continue };
                    let last = self.read.insert((event.client, *chain), placed.batch);
                    if let Some(last) = last.filter(|last| *last >= placed.batch) {
                        return Err(format!(
                            "partition {partition}: {placed:?} comes after batch {last}, which was sent later under \
                             its key"
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::KeysKeepTheirOrder as This;
    use crate::history::KEYED_CHAIN;

    #[test]
    fn records_of_a_key_are_read_in_the_order_in_which_they_were_sent() {
        let sent = |batch, key| sent_by(KEYED_CHAIN | key, batch, 0);
        good::<This>([sent(1, 7), sent(2, 8), sent(3, 7), read(0, &[(0, 1, 1)]), read(1, &[(0, 1, 3), (1, 1, 2)])]);
        bad::<This>([sent(1, 7), sent(3, 7), read(1, &[(0, 1, 3)]), read(0, &[(0, 1, 1)])]);
        good::<This>([sent_by(1, 1, 0), sent_by(1, 3, 0), read(1, &[(0, 1, 3)]), read(0, &[(0, 1, 1)])]);
    }
}
