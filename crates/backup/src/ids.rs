//! Ids that no other process uses, for archives and objects.

use sha2::{Digest, Sha256};

/// A sequence of ids that follows from its seed.
#[derive(Clone, Default)]
pub struct UniqueIds {
    seed: [u8; 32],
    issued: u64,
}

impl UniqueIds {
    /// The parts together have to be unique to the caller.
    pub fn new(parts: &[u64]) -> Self {
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.to_le_bytes()).collect();
        Self { seed: Sha256::digest(bytes).into(), issued: 0 }
    }

    /// The next id, which is never 0.
    pub fn issue(&mut self) -> u64 {
        self.issued += 1;
        let hash: [u8; 32] =
            Sha256::new().chain_update(self.seed).chain_update(self.issued.to_le_bytes()).finalize().into();
        u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes")).max(1)
    }
}
