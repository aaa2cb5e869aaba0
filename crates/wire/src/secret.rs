//! Messages that carry a secret print their names alone: what is logged or traced shall not give it away.

use std::fmt;

use crate::proto;

macro_rules! print_the_name_alone {
    ($($message:ty),+ $(,)?) => {
        $(impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($message))
            }
        })+
    };
}

print_the_name_alone!(
    proto::Auth,
    proto::auth::Credential,
    proto::Login,
    proto::CreateUser,
    proto::SetPassword,
    proto::ProvisionPrincipal,
    proto::CreateApiKeyOk,
    proto::SignInSettings,
);
