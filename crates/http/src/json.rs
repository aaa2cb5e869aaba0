//! Macros that declare the API's JSON types together with their schemas and conversions.

/// A response type. With `from`, each field is converted from the source's field of the same name, or computed.
macro_rules! response {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, serde::Serialize, utoipa::ToSchema)]
        pub(crate) struct $name { $($(#[$field_doc])* pub(crate) $field: $type,)+ }
    };
    (
        $(#[$doc:meta])* $name:ident from $source:ident: $from:ty {
            $($(#[$field_doc:meta])* $field:ident: $type:ty $(= $value:expr)?,)+
        }
    ) => {
        response! { $(#[$doc])* $name { $($(#[$field_doc])* $field: $type,)+ } }

        impl From<$from> for $name {
            fn from($source: $from) -> Self {
                Self { $($field: response!(@value $source.$field $(, $value)?),)+ }
            }
        }
    };
    (@value $source:ident.$field:ident) => { $source.$field.into() };
    (@value $source:ident.$field:ident, $value:expr) => { $value };
}

/// A request body. Unknown fields are rejected, so that a misspelled one is not ignored.
macro_rules! body {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }) => {
        $(#[$doc])*
        #[derive(serde::Deserialize, utoipa::ToSchema)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $name { $($(#[$field_doc])* pub(crate) $field: $type,)+ }
    };
}

/// The parameters of a request's `Path` or `Query`.
macro_rules! parameters {
    ($name:ident in $place:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }) => {
        #[derive(serde::Deserialize, utoipa::IntoParams)]
        #[serde(deny_unknown_fields)]
        #[into_params(parameter_in = $place)]
        pub(crate) struct $name { $($(#[$field_doc])* pub(crate) $field: $type,)+ }
    };
}

/// An enumeration of the protocol, as snake-case strings.
macro_rules! enumeration {
    ($(#[$doc:meta])* $name:ident { $($variant:ident),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, serde::Serialize, serde::Deserialize, utoipa::ToSchema)]
        #[serde(rename_all = "snake_case")]
        pub(crate) enum $name { $($variant),+ }

        impl From<i32> for $name {
            fn from(number: i32) -> Self {
                match lockgate_wire::proto::$name::try_from(number).unwrap_or_default() {
                    $(lockgate_wire::proto::$name::$variant => Self::$variant),+
                }
            }
        }

        impl From<$name> for i32 {
            fn from(value: $name) -> i32 {
                match value { $($name::$variant => lockgate_wire::proto::$name::$variant as i32),+ }
            }
        }
    };
}

/// Converts every item of a list.
pub(crate) fn all<S, T: From<S>>(items: impl IntoIterator<Item = S>) -> Vec<T> {
    items.into_iter().map(T::from).collect()
}

/// The protocol's 0 for "no node" is `null`.
pub(crate) fn node_id(id: u32) -> Option<u32> {
    (id != 0).then_some(id)
}

/// The protocol's empty text is `null`.
pub(crate) fn text(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}
