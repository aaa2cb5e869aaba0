//! Redis URLs. Errors never quote one, because any part of a malformed URL may be a password.

use lockgate_client::HostPort;
use lockgate_wire::cache::DATABASES;
use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 6379;

#[derive(Default)]
pub(crate) struct Login {
    pub(crate) user: Option<Vec<u8>>,
    pub(crate) password: Option<Vec<u8>>,
}

pub(crate) struct RedisUrl {
    pub(crate) address: HostPort,
    pub(crate) uses_tls: bool,
    pub(crate) login: Login,
    /// For a Sentinel whose password is not the primary's.
    pub(super) sentinel_login: Option<Login>,
    /// The name under which a Sentinel monitors the primary.
    pub(super) primary: Option<Vec<u8>>,
    /// The login has no colon, and so was taken as the password.
    pub(crate) has_bare_login: bool,
    pub(crate) database: Option<u32>,
}

impl RedisUrl {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let invalid =
            |why: &str| format!("invalid Redis URL: {why}; expected redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DB]");
        let (uses_tls, rest) = match text.trim().split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
            _ => return Err(invalid("the scheme is neither redis nor rediss")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // Otherwise the rest of that password would be shown as the host.
        if login.contains("sentinel_password=") || rest.contains('#') {
            return Err(invalid("after the host, write `@` as %40 and `#` as %23"));
        }
        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        // As in redis-cli, a login without a colon is a password.
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let decoded = |part: &str| (!part.is_empty()).then(|| percent_decode_str(part).collect::<Vec<u8>>());
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_port = host.contains(':') && !host.ends_with(']');
        let address = HostPort::parse(&if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") });
        let address = address.map_err(|_| invalid("the host or the port is malformed"))?;
        let database = match path.parse::<u32>() {
            _ if path.is_empty() => None,
            Ok(database) if database < DATABASES => Some(database),
            _ => return Err(invalid(&format!("the database must be 0 to {}", DATABASES - 1))),
        };
        let has_bare_login = !login.contains(':');
        let login = Login { user: decoded(user), password: decoded(password) };
        let mut url = Self { address, uses_tls, login, sentinel_login: None, primary: None, has_bare_login, database };
        for option in options.split_terminator('&') {
            match option.split_once('=') {
                Some(("primary", name)) => url.primary = decoded(name),
                Some(("sentinel_user", name)) => url.sentinel_login.get_or_insert_default().user = decoded(name),
                Some(("sentinel_password", text)) => {
                    url.sentinel_login.get_or_insert_default().password = decoded(text)
                }
                _ => {
                    return Err(invalid("the only options after `?` are primary, sentinel_user and sentinel_password"));
                }
            }
        }
        if url.sentinel_login.as_ref().is_some_and(|login| login.user.is_some() && login.password.is_none()) {
            return Err(invalid("sentinel_user needs sentinel_password"));
        }
        Ok(url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_are_parsed() {
        let url = RedisUrl::parse("rediss://ann:p%40/s@s@[::1]/3").unwrap();
        assert_eq!((url.address.to_string(), url.uses_tls, url.database), ("[::1]:6379".to_owned(), true, Some(3)));
        assert_eq!((url.login.user, url.login.password), (Some(b"ann".to_vec()), Some(b"p@/s@s".to_vec())));
        let url = RedisUrl::parse("redis://host:7/").unwrap();
        assert_eq!((url.address.port, url.login.password, url.database), (7, None, None));
    }

    #[test]
    fn errors_do_not_quote_the_url() {
        for text in ["secret", "http://:secret@h", "redis://:secret", "redis://:secret@h/16", "redis://h?p=secret"] {
            let error = RedisUrl::parse(text).err().unwrap();
            assert!(error.starts_with("invalid Redis URL") && !error.contains("secret"), "{error}");
        }
    }
}
