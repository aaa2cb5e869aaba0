//! Redis URLs. Errors never quote one, because any part of a malformed URL may be a password.

use lockgate_client::HostPort;
use lockgate_wire::cache::DATABASES;
use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 6379;

pub(crate) struct RedisUrl {
    pub(crate) address: HostPort,
    pub(crate) uses_tls: bool,
    pub(crate) user: Option<Vec<u8>>,
    pub(crate) password: Option<Vec<u8>>,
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
        if rest.contains(['?', '#']) {
            return Err(invalid("options after `?` or `#` are not supported"));
        }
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
        Ok(Self { address, uses_tls, user: decoded(user), password: decoded(password), has_bare_login, database })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_are_parsed() {
        let url = RedisUrl::parse("rediss://ann:p%40/s@s@[::1]/3").unwrap();
        assert_eq!((url.address.to_string(), url.uses_tls, url.database), ("[::1]:6379".to_owned(), true, Some(3)));
        assert_eq!((url.user, url.password), (Some(b"ann".to_vec()), Some(b"p@/s@s".to_vec())));
        let url = RedisUrl::parse("redis://host:7/").unwrap();
        assert_eq!((url.address.port, url.password, url.database), (7, None, None));
    }

    #[test]
    fn errors_do_not_quote_the_url() {
        for text in ["secret", "http://:secret@h", "redis://:secret", "redis://:secret@h/16", "redis://h?p=secret"] {
            let error = RedisUrl::parse(text).err().unwrap();
            assert!(error.starts_with("invalid Redis URL") && !error.contains("secret"), "{error}");
        }
    }
}
