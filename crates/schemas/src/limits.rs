//! The bounds on schemas, records, the cache and waits.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The size of a key or value, and also that of its JSON.
pub const MAX_RECORD_BYTES: usize = 4 << 20;
/// How deeply the records, messages and collections of an Avro or Protobuf value may nest.
pub const MAX_DEPTH: usize = 64;
/// The fields and elements of a Protobuf value. Decoded, each can take hundreds of times its encoded size.
pub const MAX_PROTOBUF_VALUES: usize = 50_000;
/// The encoded size of a decimal, whose conversion takes quadratic time.
pub(crate) const MAX_DECIMAL_BYTES: usize = 256;
/// The magnitude of a decimal's scale, which adds zeros that the record does not contain.
pub(crate) const MAX_DECIMAL_SCALE: u64 = 1_000;

/// The text of a schema and all its references.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// The schemas that one schema refers to, directly or indirectly.
pub const MAX_REFERENCES: usize = 64;
/// A namespace or the name of a type. The parsers copy it into the name of everything that it contains.
pub(crate) const MAX_NAME_BYTES: usize = 512;
/// A response of the registry, after decompression. It has space for a schema in which every character is escaped.
pub(crate) const MAX_RESPONSE_BYTES: usize = 2 * MAX_SCHEMA_BYTES + (64 << 10);

/// The cached schemas, and separately the cached failures.
pub const MAX_CACHE_ENTRIES: usize = 1_000;
/// The text of the cached schemas.
pub(crate) const MAX_CACHE_BYTES: usize = 4 << 20;
/// A schema is fetched again after this time, because a registry that was reset reuses its ids.
pub(crate) const REFRESH_AFTER: Duration = Duration::from_secs(600);

/// The allowed timeouts of a request to the registry.
pub const TIMEOUT_MS: RangeInclusive<u64> = 100..=30_000;
/// The default timeout, as an operator writes it.
pub const DEFAULT_TIMEOUT: &str = "2s";
/// A failed request is repeated after this many times the timeout. A schema with references may take as long.
pub const RETRY_TIMEOUTS: u32 = 5;
/// The unusable ids that one [`Decoder`](crate::Decoder) looks up per `MISS_WINDOW`, for keys and for values. Binary
/// keys such as big-endian numbers look like a different id in every record.
pub const MAX_MISSES: u32 = 32;
/// See [`MAX_MISSES`].
pub(crate) const MISS_WINDOW: Duration = Duration::from_secs(10);
