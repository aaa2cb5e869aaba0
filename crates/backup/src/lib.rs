//! Backups and tiering on object storage: the stored formats, and the [`Coordinator`] that the catalog leader runs.
//!
//! It does no I/O, and reads no clock. The coordinator's procedures are `async` functions that the engine polls without
//! a runtime. A partition's own part, uploading and loading its objects, is in the engine.

mod coordinator;
pub mod format;
mod ids;
mod settings;
pub mod step;
pub mod store;

pub use coordinator::{Completion, Coordinator, Effect, Inputs, Ticket, status};
pub use ids::UniqueIds;
pub use settings::BackupSettings;
