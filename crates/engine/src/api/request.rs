//! Client requests as a frontend decodes them: well-formed, but neither validated nor authorized.

use bytes::Bytes;
use lockgate_wire::{Error, proto};

use super::operations::with_requests;

macro_rules! request {
    ($($name:ident),+) => {
        /// A client request. A gateway forwards it in this form, so every partition request can be forwarded.
        #[derive(Clone)]
        pub(crate) enum Request {
            /// The payload is one record batch.
            Publish(proto::Publish, Bytes),
            /// The payload is an export.
            ImportCatalog(proto::ImportCatalog, Bytes),
            $($name(proto::$name)),+
        }
    };
}
with_requests!(request);

/// A request with its envelope.
pub(crate) struct Incoming {
    /// 0: the client wants no response.
    pub(crate) request_id: u64,
    pub(crate) op: u16,
    /// The memory that holding the request costs.
    pub(crate) bytes: u32,
    /// An error: the request could not be decoded.
    pub(crate) request: Result<Request, Error>,
}
