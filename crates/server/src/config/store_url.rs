//! The URL of an object store, for `object_store.url` and for the source of a restore.

use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

const FORMS: &str = "use s3://BUCKET[/PREFIX], gs://BUCKET[/PREFIX], az://CONTAINER[/PREFIX] or file:///DIRECTORY";
const MAX_URL_BYTES: usize = 800;

/// A cloud's storage API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

/// Where objects are stored. It holds no credential.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StoreUrl {
    /// The prefix is empty, or ends with a slash.
    Bucket { provider: Provider, name: String, prefix: String },
    /// An absolute path.
    Directory(PathBuf),
}

impl Provider {
    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }
}

impl StoreUrl {
    /// The error quotes the text only if that cannot contain a credential.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.len() > MAX_URL_BYTES {
            return Err(format!("the URL has {} bytes, at most {MAX_URL_BYTES} are allowed", text.len()));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let is_file = scheme.eq_ignore_ascii_case("file");
        reject_credentials(rest, is_file && rest.starts_with('/'))?;
        let invalid = |why: &str| format!("{text:?} {why}; {FORMS}");
        if is_file {
            let path = percent_decode_str(rest).decode_utf8().ok();
            let path = path.filter(|path| path.starts_with('/') && !path.contains(char::is_control));
            let path = path.ok_or_else(|| invalid("is not an absolute directory, which has three slashes"))?;
            return Ok(Self::Directory(PathBuf::from(path.into_owned())));
        }
        let mut providers = [Provider::S3, Provider::Google, Provider::Azure].into_iter();
        let provider = providers.find(|provider| scheme.eq_ignore_ascii_case(provider.scheme()));
        let provider = provider.ok_or_else(|| invalid("is not the URL of an object store"))?;
        let path = rest.strip_suffix('/').unwrap_or(rest);
        if !path.split('/').all(is_segment) {
            return Err(invalid("needs a bucket and a prefix of letters, digits, `.`, `_`, `-` and single slashes"));
        }
        let (name, prefix) = match path.split_once('/') {
            Some((name, prefix)) => (name, format!("{prefix}/")),
            None => (path, String::new()),
        };
        Ok(Self::Bucket { provider, name: name.to_owned(), prefix })
    }
}

fn is_segment(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Only a path may contain `@`.
fn reject_credentials(text: &str, is_path: bool) -> Result<(), String> {
    if text.contains(['?', '#']) || (!is_path && text.contains('@')) {
        return Err("the URL has a user name, a query or a fragment; remove it, and pass credentials in the \
                    brokers' environment"
            .into());
    }
    Ok(())
}

/// Validates `object_store.endpoint`, and returns it with a lower-case scheme and without a final slash.
pub(super) fn endpoint(text: &str) -> Result<String, String> {
    reject_credentials(text, false)?;
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let (scheme, rest) = (scheme.to_ascii_lowercase(), rest.trim_end_matches('/'));
    let endpoint = format!("{scheme}://{rest}");
    let has_host = endpoint.parse::<hyper::Uri>().is_ok_and(|uri| uri.host().is_some_and(|host| !host.is_empty()));
    if !has_host || !matches!(scheme.as_str(), "http" | "https") {
        return Err(format!("{text:?} is not an endpoint; use https://HOST[:PORT] or http://HOST[:PORT]"));
    }
    Ok(endpoint)
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket { provider, name, prefix } => {
                let path = format!("{name}/{prefix}");
                write!(f, "{}://{}", provider.scheme(), path.trim_end_matches('/'))
            }
            Self::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_buckets_and_absolute_directories() {
        for (text, shown) in [
            ("s3://bucket", "s3://bucket"),
            (" S3://bucket/ ", "s3://bucket"),
            ("gs://my.bucket/a/b_c/", "gs://my.bucket/a/b_c"),
            ("az://container/prod", "az://container/prod"),
            ("file:///mnt/my%20backups@2", "file:///mnt/my backups@2"),
        ] {
            assert_eq!(StoreUrl::parse(text).unwrap().to_string(), shown);
        }
    }

    #[test]
    fn rejects_other_urls_with_the_allowed_forms() {
        for text in ["", "/mnt", "file://mnt", "file:///a%00", "s3://", "s3:///a", "s3://a//b", "s3://a/..", "http://a"]
        {
            assert!(StoreUrl::parse(text).unwrap_err().contains(FORMS), "{text}");
        }
        assert!(StoreUrl::parse(&format!("s3://{}", "a".repeat(MAX_URL_BYTES))).is_err());
    }

    #[test]
    fn errors_never_quote_credentials() {
        for text in ["s3://id:hunter2@b", "s3://id:a/hunter2@b", "az://c?sig=hunter2", "file://a:hunter2@h/d"] {
            assert!(!StoreUrl::parse(text).unwrap_err().contains("hunter2"), "{text}");
            assert!(!endpoint(text).unwrap_err().contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn an_endpoint_is_an_http_url() {
        assert_eq!(endpoint("HTTP://127.0.0.1:9000/").unwrap(), "http://127.0.0.1:9000");
        assert_eq!(endpoint("https://[::1]/account").unwrap(), "https://[::1]/account");
        for text in ["minio:9000", "s3://bucket", "http://", "http://a b"] {
            assert!(endpoint(text).is_err(), "{text}");
        }
    }
}
