//! The Rust client behind a dynamically typed interface, shared by the Python and Node.js packages. It is internal to
//! those packages and can change with them.
//!
//! The host language starts a named operation on a [`Handle`], and polls it on its own thread through [`Calls`]. So
//! cancelling a call drops its future, with the cancel safety of the Rust method, and a result that is ready needs no
//! thread switch. Connections, heartbeats and lease extensions run on one I/O thread, which never waits for the host.

mod acks;
mod admin;
mod arguments;
mod cache;
mod calls;
mod client;
mod connection;
mod events;
mod exclusive;
mod failure;
mod message;
mod process;
mod producers;
mod readers;
mod value;
mod worker;

pub use crate::calls::Calls;
pub use crate::failure::Failure;
pub use crate::process::assume_no_forks;
pub use crate::value::{Handle, Outcome, Value};
