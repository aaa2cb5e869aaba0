//! The properties of a message.

use bytes::{Bytes, BytesMut};

use super::field::{Field, Reader, Writer};
use super::{DecodeError, ShortStr, Table};

/// The flags that announce a fifteenth property, or more flags.
const UNKNOWN_FLAGS: u16 = 0b11;

/// Takes the properties in their order, each with its flag.
macro_rules! properties {
    ($($field:ident: $kind:ty = $flag:literal,)+) => {
        /// The properties of a message.
        #[derive(Clone, PartialEq, Eq, Default, Debug)]
        pub struct Properties {
            $(#[doc = concat!("The property `", stringify!($field), "`.")] pub $field: Option<$kind>,)+
        }

        impl Properties {
            /// Decodes the flags and the properties of a content header.
            ///
            /// # Errors
            /// They are malformed.
            pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
                let mut reader = Reader::new(bytes);
                let flags = u16::read(&mut reader)?;
                if flags & UNKNOWN_FLAGS != 0 {
                    return Err(DecodeError::PropertyFlags(flags));
                }
                let properties = Self {
                    $($field: if flags & $flag == 0 { None } else { Some(<$kind as Field>::read(&mut reader)?) },)+
                };
                reader.finish().map(|()| properties)
            }

            /// The inverse of [`Self::decode`].
            pub fn encode(&self) -> Bytes {
                let mut out = BytesMut::new();
                let mut writer = Writer::new(&mut out);
                let mut flags: u16 = 0;
                $(if self.$field.is_some() {
                    flags |= $flag;
                })+
                Field::write(&flags, &mut writer);
                $(if let Some(value) = &self.$field {
                    Field::write(value, &mut writer);
                })+
                out.freeze()
            }
        }
    };
}

properties! {
    content_type: ShortStr = 0x8000,
    content_encoding: ShortStr = 0x4000,
    headers: Table = 0x2000,
    delivery_mode: u8 = 0x1000,
    priority: u8 = 0x0800,
    correlation_id: ShortStr = 0x0400,
    reply_to: ShortStr = 0x0200,
    expiration: ShortStr = 0x0100,
    message_id: ShortStr = 0x0080,
    timestamp: u64 = 0x0040,
    kind: ShortStr = 0x0020,
    user_id: ShortStr = 0x0010,
    app_id: ShortStr = 0x0008,
    cluster_id: ShortStr = 0x0004,
}
