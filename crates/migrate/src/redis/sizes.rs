//! The part of `migrate check` that visits every key, to find those that cannot be copied and to add up their sizes.

use bytes::Bytes;
use lockgate_wire::cache::{ITEM_OVERHEAD_BYTES, stored_key};
use lockgate_wire::proto::ValueType;

use super::keys::KeyErrors;
use super::pages::{Part, row_bytes};
use crate::fault::Fault;
use crate::redis::client::{Code, Command, Redis, Reply};
use crate::redis::import::copy::{PACKING_BYTES, type_named};
use crate::redis::import::report::Skip;
use crate::redis::import::target::{STAGING_KEY_BYTES, refusal};

#[derive(Default)]
pub(super) struct Sizes {
    /// The cache's limit for a key with its value, or with one element.
    pub(super) max_item_bytes: usize,
    pub(super) keys: u64,
    /// Exact for strings, and an estimate for collections.
    pub(super) bytes: u64,
    pub(super) errors: KeyErrors,
}

impl Sizes {
    /// Adds keys of the database that the source has selected.
    pub(super) async fn add(&mut self, source: &mut Redis, database: u32, names: &[Bytes]) -> Result<(), Fault> {
        let typed = self.types(source, database, names).await?;
        let commands = Vec::from_iter(typed.iter().map(|(name, value_type)| match value_type {
            ValueType::String => vec!["STRLEN".into(), name.clone()],
            _ => vec!["MEMORY".into(), "USAGE".into(), name.clone(), "SAMPLES".into(), "0".into()],
        }));
        for ((name, value_type), reply) in typed.into_iter().zip(source.pipeline(&commands).await?) {
            let key_bytes = stored_key(database, name.clone()).len() as u64;
            let fits = |bytes: &u64| key_bytes + bytes <= self.max_item_bytes as u64;
            let bytes = match reply.number() {
                Some(bytes) if fits(&bytes) => Some(bytes),
                Some(_) if value_type == ValueType::String => None,
                _ => self.read(source, &name, value_type).await?,
            };
            match bytes {
                Some(bytes) => self.bytes += key_bytes + bytes + ITEM_OVERHEAD_BYTES,
                None => self.errors.skip(database, &name, &Skip::TooLarge(self.max_item_bytes)),
            }
        }
        self.keys += names.len() as u64;
        Ok(())
    }

    /// The keys whose names and types a cache can store.
    async fn types(
        &mut self,
        source: &mut Redis,
        database: u32,
        names: &[Bytes],
    ) -> Result<Vec<(Bytes, ValueType)>, Fault> {
        let commands: Vec<Command> = names.iter().map(|name| vec!["TYPE".into(), name.clone()]).collect();
        let mut typed = Vec::new();
        for (name, reply) in names.iter().zip(source.pipeline(&commands).await?) {
            let value_type = match &reply {
                Reply::Text(text) if text == "none" => continue,
                Reply::Text(text) => type_named(text),
                Reply::Error(Code::KeyDenied, text) => Err(Skip::Denied(text.clone())),
                _ => return Err(source.unexpected(&reply)),
            };
            match refusal(database, name, self.max_item_bytes).map_or(value_type, Err) {
                Ok(value_type) => typed.push((name.clone(), value_type)),
                Err(skip) => self.errors.skip(database, name, &skip),
            }
        }
        Ok(typed)
    }

    /// The size of a collection, unless one of its elements is too large.
    async fn read(&self, source: &mut Redis, name: &Bytes, value_type: ValueType) -> Result<Option<u64>, Fault> {
        let (mut parts, mut total) = (vec![Part::contents(value_type)], 0);
        while let Some(part) = parts.pop() {
            let reply = source.call(part.command(name)).await?;
            let Some(reply) = source.unless_gone(reply)? else { break };
            let Some(page) = part.parse(reply) else { return Ok(None) };
            for bytes in page.rows.iter().map(|row| row_bytes(row) + PACKING_BYTES) {
                if bytes + STAGING_KEY_BYTES > self.max_item_bytes {
                    return Ok(None);
                }
                total += bytes as u64;
            }
            parts = page.next;
        }
        Ok(Some(total))
    }
}
