use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;

use bytes::Bytes;
use lockgate_engine::object_store::{
    Failure, FailureKind, LISTED_MAX, OBJECT_BYTES_MAX, Operation, Outcome, Request, Response,
};
use object_store::aws::AmazonS3Builder;

use super::cloud;
use super::key::BackupKey;
use super::store::Store;
use super::stores::{LISTINGS_MAX, Stores};
use crate::config::ObjectStoreConfig;
use crate::config::store_url::StoreUrl;

fn stores(directory: Option<&Path>, secret: u8) -> Stores {
    let url = directory.map(|path| StoreUrl::Directory(path.to_owned()));
    Stores::new(ObjectStoreConfig { url, ..ObjectStoreConfig::default() }, BackupKey::new([secret; 32]))
}

async fn run(stores: &Stores, operation: Operation) -> Outcome {
    stores.execute(Request { source: None, operation }).await
}

fn put(key: &str) -> Operation {
    Operation::Put { key: key.into(), pieces: vec![Bytes::from_static(b"con"), Bytes::from_static(b"tent")] }
}

fn get(key: &str) -> Operation {
    Operation::Get { key: key.into() }
}

fn list(directory: &str, cursor: Option<u64>) -> Operation {
    Operation::List { directory: directory.into(), cursor }
}

fn delete(keys: &[&str]) -> Operation {
    Operation::Delete { keys: keys.iter().map(|key| (*key).to_owned()).collect() }
}

fn content() -> Outcome {
    Ok(Response::Object(Bytes::from_static(b"content")))
}

async fn page(stores: &Stores, directory: &str, cursor: Option<u64>) -> (Vec<String>, Option<u64>) {
    match run(stores, list(directory, cursor)).await {
        Ok(Response::Listing { entries, cursor }) => (entries.into_iter().map(|entry| entry.key).collect(), cursor),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_fails(outcome: Outcome, kind: FailureKind, words: &str) {
    let failure = outcome.unwrap_err();
    assert!(failure.kind == kind && failure.message.contains(words), "{failure:?}");
}

#[tokio::test]
async fn a_directory_stores_lists_and_deletes_objects() {
    let root = tempfile::tempdir().unwrap();
    let stores = stores(Some(root.path()), 1);
    assert_eq!(run(&stores, put("a/b/1")).await, Ok(Response::Done));
    assert_eq!(run(&stores, get("a/b/1")).await, content());
    assert_fails(run(&stores, get("a/b/2")).await, FailureKind::Missing, "a/b/2");
    assert_eq!(page(&stores, "a", None).await, (vec!["a/b/1".to_owned()], None));
    assert!(page(&stores, "absent", None).await.0.is_empty());
    assert_eq!(run(&stores, delete(&["a/b/2", "a/b/1"])).await, Ok(Response::Done));
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0, "empty directories are removed, except the root");
}

#[tokio::test]
async fn a_vanished_directory_is_reported_and_not_recreated() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("volume");
    let stores = stores(Some(root.as_path()), 1);
    assert_fails(run(&stores, put("a/1")).await, FailureKind::Misconfigured, "mount it");
    fs::create_dir(&root).unwrap();
    assert_eq!(run(&stores, put("a/1")).await, Ok(Response::Done));
    fs::remove_dir_all(&root).unwrap();
    for operation in [put("a/1"), get("a/1"), list("a", None), delete(&["a/1"])] {
        assert_fails(run(&stores, operation).await, FailureKind::Misconfigured, "mount it");
    }
    assert!(!root.exists());
}

#[tokio::test]
async fn an_empty_mount_point_takes_no_upload() {
    const KEYS: [&str; 4] = [
        "00000000000000ab/1-0/0000000000000001-0-1-0000000000000002",
        "00000000000000ab/packs/0000000000000003",
        "points/00000000000000ab-000000000001-5-a",
        "points/00000000000000ab-000000000001-5-a-ok",
    ];
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("mount");
    let volume = parent.path().join("volume");
    fs::create_dir(&root).unwrap();
    let stores = stores(Some(root.as_path()), 1);
    assert_eq!(run(&stores, put("00000000000000ab/marker")).await, Ok(Response::Done));
    fs::rename(&root, &volume).unwrap();
    fs::create_dir(&root).unwrap();
    for key in KEYS {
        assert_fails(run(&stores, put(key)).await, FailureKind::Misconfigured, "mount it");
    }
    // This fails if an upload has left anything on the mount point.
    fs::remove_dir(&root).unwrap();
    fs::rename(&volume, &root).unwrap();
    for key in KEYS {
        assert_eq!(run(&stores, put(key)).await, Ok(Response::Done));
    }
}

#[tokio::test]
async fn a_wrong_key_is_told_from_damage() {
    let root = tempfile::tempdir().unwrap();
    let (own, other) = (stores(Some(root.path()), 1), stores(Some(root.path()), 2));
    run(&own, put("1")).await.unwrap();
    assert_fails(run(&other, get("1")).await, FailureKind::Misconfigured, "encrypted with another key");
    fs::copy(root.path().join("1"), root.path().join("2")).unwrap();
    assert_fails(run(&own, get("2")).await, FailureKind::Damaged, "object 2 ");
    fs::File::create(root.path().join("3")).unwrap().set_len(2 * OBJECT_BYTES_MAX as u64).unwrap();
    assert_fails(run(&own, get("3")).await, FailureKind::Damaged, "no object exceeds");
}

#[tokio::test]
async fn a_source_is_validated_and_only_read() {
    let root = tempfile::tempdir().unwrap();
    run(&stores(Some(root.path()), 1), put("1")).await.unwrap();
    let (reader, url) = (stores(None, 1), format!("file://{}", root.path().display()));
    let from = |source: &str, operation: Operation| Request { source: Some(source.into()), operation };
    assert_eq!(reader.execute(from(&url, get("1"))).await, content());
    for operation in [put("2"), delete(&["1"])] {
        assert_fails(reader.execute(from(&url, operation)).await, FailureKind::Misconfigured, "only read");
    }
    assert_fails(reader.execute(from("backups", get("1"))).await, FailureKind::Misconfigured, "file:///");
    assert_fails(run(&reader, get("1")).await, FailureKind::Misconfigured, "object_store.url is not set");
}

#[tokio::test]
async fn listings_have_pages_and_the_oldest_expires() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("a")).unwrap();
    for name in (0..=LISTED_MAX).map(|number| number.to_string()).chain([".DS_Store".to_owned()]) {
        fs::write(root.path().join("a").join(name), "").unwrap();
    }
    let stores = stores(Some(root.path()), 1);
    let mut cursors = Vec::new();
    for _ in 0..=LISTINGS_MAX {
        let (keys, cursor) = page(&stores, "a", None).await;
        assert_eq!(keys.len(), LISTED_MAX);
        cursors.push(cursor);
    }
    assert_fails(run(&stores, list("a", cursors[0])).await, FailureKind::Unavailable, "expired");
    let (keys, cursor) = page(&stores, "a", cursors[1]).await;
    assert_eq!((keys.len(), cursor), (1, None));
}

/// The failure of a get from an S3 server on loopback, which sends this error with a credential in its body.
async fn s3_failure(status: u16, code: &str) -> Failure {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let body = format!("<Error><Code>{code}</Code><Token>hunter2</Token></Error>");
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
        write!(stream, "HTTP/1.1 {status} Error\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    });
    // The server is also the proxy, so that a proxy in the environment is not used.
    let builder = AmazonS3Builder::new().with_access_key_id("id").with_secret_access_key("hunter2");
    let builder = builder.with_proxy_url(endpoint.as_str());
    let config = ObjectStoreConfig { endpoint: Some(endpoint), ..ObjectStoreConfig::default() };
    let client = cloud::s3(builder, "bucket", &config).unwrap();
    Store::with_client(StoreUrl::parse("s3://bucket/prefix").unwrap(), client).get("a/1").await.unwrap_err()
}

#[tokio::test]
async fn s3_errors_are_classified_and_hold_no_credential() {
    for (status, code, kind) in [
        (404, "NoSuchKey", FailureKind::Missing),
        (404, "NoSuchBucket", FailureKind::Misconfigured),
        (403, "SignatureDoesNotMatch", FailureKind::Misconfigured),
        (400, "AuthorizationHeaderMalformed", FailureKind::Misconfigured),
        (403, "QuotaExceeded", FailureKind::Unavailable),
        (503, "SlowDown", FailureKind::Unavailable),
    ] {
        let failure = s3_failure(status, code).await;
        assert_eq!(failure.kind, kind, "{failure:?}");
        assert!(failure.message.contains("a/1 in s3://bucket/prefix") && !failure.message.contains("hunter2"));
        // A new bucket would not help a restore.
        assert!(!failure.message.contains("create"), "{failure:?}");
    }
}

#[tokio::test]
async fn uploads_get_checksums_once_a_bucket_requires_them() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let bucket = std::thread::spawn(move || {
        [(); 3].map(|()| {
            let (mut stream, _) = listener.accept().unwrap();
            let head = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            let has_checksum = head.filter(|line| line.starts_with("x-amz-checksum-")).count() > 0;
            let status = if has_checksum { 200 } else { 400 };
            write!(stream, "HTTP/1.1 {status} S\r\netag: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").unwrap();
            has_checksum
        })
    });
    let builder = AmazonS3Builder::new().with_access_key_id("id").with_secret_access_key("secret");
    let builder = builder.with_proxy_url(endpoint.as_str());
    let config = ObjectStoreConfig { endpoint: Some(endpoint), ..ObjectStoreConfig::default() };
    let client = cloud::s3(builder.clone(), "bucket", &config).unwrap();
    let mut store = Store::with_client(StoreUrl::parse("s3://bucket").unwrap(), client);
    store.checksumming = Some(cloud::s3_with_checksums(builder, "bucket", &config).unwrap());
    for key in ["a/1", "a/2"] {
        store.put(key, Vec::new()).await.unwrap();
    }
    assert_eq!(bucket.join().unwrap(), [false, true, true]);
}
