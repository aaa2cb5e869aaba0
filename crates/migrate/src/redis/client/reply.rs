//! Redis's replies. An error is classified when it is read, and its text is only for messages afterwards.

use bytes::Bytes;

/// What an error reply means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Code {
    /// The password is missing or wrong.
    Unauthenticated,
    KeyDenied,
    CommandDenied,
    /// The key or the group does not exist, or the key has another type.
    Gone,
    /// The key's slot is migrating, or has another owner.
    Redirected,
    ClusterDown,
    NoQuorum,
    OutOfMemory,
    ReadOnly,
    /// `ERR`, as for an unknown command or an invalid argument.
    Generic,
    /// Mostly temporary states, such as `LOADING` and `BUSY`.
    Other,
}

impl Code {
    /// The code is the first word. Redis has none of their own for a denied key and a missing one. If it rewords those,
    /// the command fails instead of skipping the key.
    pub(super) fn of(error: &str) -> Self {
        let (code, detail) = error.split_once(' ').unwrap_or((error, ""));
        match code {
            "NOAUTH" | "WRONGPASS" => Self::Unauthenticated,
            "NOPERM" if detail.split_once(" to access ").is_some_and(|(_, what)| what.contains(" key")) => {
                Self::KeyDenied
            }
            "NOPERM" => Self::CommandDenied,
            "WRONGTYPE" | "NOGROUP" => Self::Gone,
            "ERR" if detail == "no such key" => Self::Gone,
            "ERR" => Self::Generic,
            "MOVED" | "ASK" | "TRYAGAIN" => Self::Redirected,
            "CLUSTERDOWN" => Self::ClusterDown,
            "NOQUORUM" => Self::NoQuorum,
            "OOM" => Self::OutOfMemory,
            "READONLY" => Self::ReadOnly,
            _ => Self::Other,
        }
    }
}

#[derive(PartialEq)]
pub(crate) enum Reply {
    Null,
    Integer(i64),
    Text(Bytes),
    /// A string that was dropped because of its size.
    Oversized,
    Array(Vec<Reply>),
    Error(Code, String),
}

impl Reply {
    /// The items of an array; any other reply has none.
    pub(crate) fn list(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(crate) fn text(&self) -> Option<Bytes> {
        if let Self::Text(text) = self { Some(text.clone()) } else { None }
    }

    pub(crate) fn number(&self) -> Option<u64> {
        if let Self::Integer(number) = self { (*number).try_into().ok() } else { None }
    }

    pub(crate) fn code(&self) -> Option<Code> {
        if let Self::Error(code, _) = self { Some(*code) } else { None }
    }

    /// Whether the server lacks the command or forbids it.
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self.code(), Some(Code::Generic | Code::CommandDenied))
    }
}

/// A value in a list of names and values. Redis before 7.0 lacks some fields.
pub(crate) fn field<T>(map: &[Reply], name: &str, convert: fn(&Reply) -> Option<T>) -> Option<T> {
    let [_, value] = map.as_chunks().0.iter().find(|[key, _]| key.text().is_some_and(|own| own == name))?;
    convert(value)
}

/// Splits the reply of a scan into the next cursor, which is `None` at the end, and the items.
pub(crate) fn scanned(reply: Reply) -> Result<(Option<Bytes>, Vec<Reply>), Reply> {
    let Reply::Array(parts) = reply else { return Err(reply) };
    match <[Reply; 2]>::try_from(parts) {
        Ok([Reply::Text(cursor), Reply::Array(items)]) => Ok(((&cursor[..] != b"0").then_some(cursor), items)),
        _ => Err(Reply::Null),
    }
}
