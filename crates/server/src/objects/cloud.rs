//! Clients of the clouds' storage APIs. Building one reads files and the environment, but sends no request.

use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, RetryConfig};

use crate::config::ObjectStoreConfig;
use crate::config::store_url::Provider;

/// The engine retries too, and reports the failure meanwhile.
const RETRIES: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Until a response starts, which includes an upload, and then between its bytes. Uploading the largest object thus
/// needs about 4.5 MB/s.
const STALL_TIMEOUT: &str = "60s";
/// Replaces the library's 30 s for a whole attempt. The executor's time limit ends a request before this.
const ATTEMPT_TIMEOUT: &str = "3600s";

type Built = object_store::Result<Box<dyn ObjectStore>>;

/// A client with the credentials of the environment.
pub(super) fn client(provider: Provider, bucket: &str, config: &ObjectStoreConfig) -> Built {
    match provider {
        Provider::S3 => s3(AmazonS3Builder::from_env(), bucket, config),
        Provider::Google => google(bucket, config),
        Provider::Azure => azure(bucket, config),
    }
}

/// A client whose uploads carry a checksum, which a bucket with Object Lock requires.
pub(super) fn s3_with_checksums(builder: AmazonS3Builder, bucket: &str, config: &ObjectStoreConfig) -> Built {
    s3(builder.with_checksum_algorithm(Checksum::SHA256), bucket, config)
}

pub(super) fn s3(mut builder: AmazonS3Builder, bucket: &str, config: &ObjectStoreConfig) -> Built {
    for (key, value) in prepare_http(config) {
        builder = builder.with_config(AmazonS3ConfigKey::Client(key), value);
    }
    if let Some(endpoint) = &config.endpoint {
        // This key takes precedence over every endpoint in the environment.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint.as_str());
    }
    if let Some(region) = &config.region {
        builder = builder.with_region(region.as_str());
    }
    // Hashing a payload for its signature takes three quarters of an upload's CPU time, and TLS already protects it.
    if builder.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp)).as_deref() == Some("false") {
        builder = builder.with_unsigned_payload(true);
    }
    Ok(Box::new(builder.with_bucket_name(bucket).with_retry(retry()).build()?))
}

fn google(bucket: &str, config: &ObjectStoreConfig) -> Built {
    let mut builder = GoogleCloudStorageBuilder::from_env();
    for (key, value) in prepare_http(config) {
        builder = builder.with_config(GoogleConfigKey::Client(key), value);
    }
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(Box::new(builder.with_bucket_name(bucket).with_retry(retry()).build()?))
}

fn azure(container: &str, config: &ObjectStoreConfig) -> Built {
    let mut builder = MicrosoftAzureBuilder::from_env();
    for (key, value) in prepare_http(config) {
        builder = builder.with_config(AzureConfigKey::Client(key), value);
    }
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    Ok(Box::new(builder.with_container_name(container).with_retry(retry()).build()?))
}

fn retry() -> RetryConfig {
    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    RetryConfig { backoff, max_retries: RETRIES, retry_timeout: RETRY_TIMEOUT }
}

/// Installs the crypto provider, without which `reqwest` panics, and returns the HTTP client's options.
fn prepare_http(config: &ObjectStoreConfig) -> Vec<(ClientConfigKey, &'static str)> {
    crate::tls::install_default_provider();
    let mut options = vec![(ClientConfigKey::Timeout, ATTEMPT_TIMEOUT), (ClientConfigKey::ReadTimeout, STALL_TIMEOUT)];
    if config.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://")) {
        options.push((ClientConfigKey::AllowHttp, "true"));
    }
    // The system's verifier cannot be built without CA certificates, even for a client that never uses TLS.
    if rustls_native_certs::load_native_certs().certs.is_empty() {
        options.push((ClientConfigKey::NoSystemCertificates, "true"));
    }
    options
}
