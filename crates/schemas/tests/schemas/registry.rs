//! Requests to the registry: credentials, failures, retries and the cache.

use std::time::{Duration, Instant};

use lockgate_schemas::limits::{MAX_CACHE_ENTRIES, MAX_MISSES, MAX_SCHEMA_BYTES};
use lockgate_schemas::{ConfigError, CredentialSource, Credentials, DecodeError, Framed, Part, Registry, RegistryUrl};

use crate::json;
use crate::mock::Mock;
use crate::timeouts::bound;

const NULL: &str = r#""null""#;

#[tokio::test]
async fn a_silent_registry_costs_one_timeout_and_is_tried_again() {
    let mut mock = Mock::start();
    mock.config.timeout = bound(1) / 2;
    mock.schema(1, "AVRO", NULL, &[]);
    mock.state.lock().unwrap().is_silent = true;
    let registry = Registry::open(&mock.config).unwrap();
    let read = async |id| json(&mut registry.decoder(), id, &[]).await;
    let (first, concurrent) = tokio::join!(read(1), read(2));
    for outcome in [first, concurrent, read(3).await] {
        assert!(outcome.unwrap_err().to_string().contains("unavailable: no response within"));
    }
    assert_eq!(mock.requests(), 1);

    mock.state.lock().unwrap().is_silent = false;
    let deadline = Instant::now() + bound(30);
    while read(1).await.is_err() {
        assert!(Instant::now() < deadline, "the registry was not tried again");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn the_failure_of_one_id_is_cached_and_affects_no_other() {
    let mock = Mock::start();
    mock.respond("schemas/ids/2", 403, "secret");
    mock.respond("schemas/ids/3", 500, "secret");
    mock.schema(4, "AVRO", NULL, &["gone"]);
    mock.schema(5, "AVRO", &" ".repeat(MAX_SCHEMA_BYTES + 1), &[]);
    mock.schema(6, "AVRO", &" ".repeat(3 * MAX_SCHEMA_BYTES), &[]);
    mock.schema(7, "AVRO", NULL, &[]);
    let expected = [
        Err(DecodeError::UnknownSchema),
        Err(DecodeError::Rejected(403)),
        Err(DecodeError::Rejected(500)),
        Err(DecodeError::UnknownReference("gone".into())),
        Err(DecodeError::SchemaTooLarge),
        Err(DecodeError::SchemaTooLarge),
        Ok("null".to_owned()),
    ];
    let mut decoder = mock.decoder();
    for _ in 0..2 {
        for (id, expected) in (1..).zip(&expected) {
            assert_eq!(json(&mut decoder, id, &[]).await, *expected);
        }
        assert_eq!(mock.requests(), 8);
    }
}

#[tokio::test]
async fn keys_that_look_like_ids_cause_few_requests_and_spare_the_values() {
    let mock = Mock::start();
    mock.schema(1, "AVRO", NULL, &[]);
    let mut decoder = mock.decoder();
    let mut last = None;
    for id in 2..1_000u64 {
        let key = Framed::find(Part::Key, Some(&(id << 24).to_be_bytes().to_vec().into()), &[]).unwrap();
        last = decoder.decode(&key).await.err();
    }
    assert_eq!((last, mock.requests()), (Some(DecodeError::TooManyMisses), MAX_MISSES as usize));
    assert_eq!(json(&mut decoder, 1, &[]).await.unwrap(), "null");
}

#[tokio::test]
async fn the_cache_evicts_the_least_recently_used_schema() {
    let large = NULL.to_owned() + &" ".repeat(MAX_SCHEMA_BYTES - NULL.len());
    for (kind, text, capacity) in [("JSON", "{}", MAX_CACHE_ENTRIES), ("AVRO", large.as_str(), 4)] {
        let mock = Mock::start();
        let mut decoder = mock.decoder();
        let body: &[u8] = if kind == "JSON" { b"1" } else { b"" };
        for id in 1..=capacity as u32 + 1 {
            mock.schema(id, kind, text, &[]);
            json(&mut decoder, id, body).await.unwrap();
            json(&mut decoder, 1, body).await.unwrap();
        }
        assert_eq!(mock.requests(), capacity + 1);
        json(&mut decoder, 2, body).await.unwrap();
        assert_eq!(mock.requests(), capacity + 2);
    }
}

#[tokio::test]
async fn a_cycle_of_references_ends() {
    let mock = Mock::start();
    mock.subject("a", "PROTOBUF", r#"import "b";"#, &["b"]);
    mock.subject("b", "PROTOBUF", r#"import "a";"#, &["a"]);
    mock.schema(1, "PROTOBUF", r#"import "a"; message M {}"#, &["a"]);
    assert!(matches!(json(&mut mock.decoder(), 1, &[0]).await, Err(DecodeError::InvalidSchema(_))));
    assert_eq!(mock.requests(), 3);
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let mock = Mock::start();
    mock.respond("schemas/ids/1", 307, "");
    assert!(json(&mut mock.decoder(), 1, &[]).await.unwrap_err().to_string().contains("it redirects"));
    assert_eq!(mock.requests(), 1);
}

#[tokio::test]
async fn the_credentials_file_is_read_again_and_kept_while_it_is_invalid() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("credentials");
    std::fs::write(&file, "x:y").unwrap();
    let mut mock = Mock::start();
    mock.config.credentials = Some(CredentialSource::File(file.clone()));
    let mut decoder = mock.decoder();
    let steps = [("\u{feff}ann:a b\r\n", "Basic YW5uOmEgYg=="), ("bearer  t:1\n", "Bearer t:1"), ("", "Bearer t:1")];
    for (id, (text, header)) in (1..).zip(steps) {
        std::fs::write(&file, text).unwrap();
        assert_eq!(json(&mut decoder, id, &[]).await, Err(DecodeError::UnknownSchema));
        assert_eq!(mock.state.lock().unwrap().requests.last().unwrap().1.as_deref(), Some(header));
    }
}

#[test]
fn malformed_urls_and_credentials_are_rejected() {
    for url in ["localhost:8081", "ftp://host", "http://a:1/,http://b:2", "http://host?key=1", ""] {
        assert!(matches!(url.parse::<RegistryUrl>(), Err(ConfigError::InvalidUrl)), "{url}");
    }
    assert!(matches!("https://ann:secret@host".parse::<RegistryUrl>(), Err(ConfigError::CredentialsInUrl)));
    for text in ["", "token", "Bearer", "a:b\nc:d", "\"a:b\""] {
        assert!(text.parse::<Credentials>().is_err(), "{text}");
    }
}
