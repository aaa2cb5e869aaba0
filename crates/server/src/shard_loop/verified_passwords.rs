//! Remembers correct passwords, so that a client which connects for each request pays the slow hash once.
//!
//! Only a keyed hash is kept, in memory, with a key that is drawn at startup. It covers the stored hash, which the engine
//! passes with every check, so a changed or deleted password matches nothing.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use lockgate_engine::access::PasswordHash;
use ring::hmac;

/// Between this many and twice as many are remembered.
const GENERATION_LEN: usize = 32_768;

pub(super) struct VerifiedPasswords {
    key: hmac::Key,
    /// The more recent generation first.
    tags: Mutex<[HashSet<Box<[u8]>>; 2]>,
}

impl VerifiedPasswords {
    pub(super) fn new(key: [u8; 32]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &key), tags: Mutex::default() }
    }

    fn tag(&self, password: &str, stored: &PasswordHash) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [&stored.salt, &stored.hash, password.as_bytes()] {
            context.update(&part.len().to_le_bytes());
            context.update(part);
        }
        context.sign()
    }

    pub(super) fn contains(&self, password: &str, stored: &PasswordHash) -> bool {
        let tag = self.tag(password, stored);
        self.tags.lock().unwrap_or_else(PoisonError::into_inner).iter().any(|tags| tags.contains(tag.as_ref()))
    }

    pub(super) fn insert(&self, password: &str, stored: &PasswordHash) {
        let (tag, mut tags) = (self.tag(password, stored), self.tags.lock().unwrap_or_else(PoisonError::into_inner));
        if tags[0].len() == GENERATION_LEN {
            tags[1] = std::mem::take(&mut tags[0]);
        }
        tags[0].insert(tag.as_ref().into());
    }
}
