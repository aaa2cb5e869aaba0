//! Credentials in files, and following a token file that is renewed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lockgate_wire::text;
use tokio::time::{Instant, sleep};

use super::client::{Client, Inner};
use crate::config::Credentials;
use crate::error::ClientError;

const MAX_FILE_BYTES: u64 = 1024 * 1024;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long until a rejected key is tried again. Brokers log each rejection.
const REJECTED_INTERVAL: Duration = Duration::from_secs(30);
/// How long a reconnect waits for a moment without calls, whose outcome it would make unknown.
const IDLE_WAIT: Duration = Duration::from_millis(500);

/// Returns the text of a file without surrounding whitespace, unless it is blank.
pub(super) async fn read_secret(file: &Path) -> Result<Option<String>, ClientError> {
    let path = file.to_owned();
    let read = tokio::task::spawn_blocking(move || text::read(File::open(path)?, MAX_FILE_BYTES));
    match read.await.map_err(|_| ClientError::Closed)? {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty())),
        Err(error) => Err(ClientError::InvalidArgument(format!("cannot read {}: {error}", file.display()))),
    }
}

impl Client {
    /// Rereads a file twice a second, and [reauthenticates](Self::reauthenticate) when it has a new API key or token
    /// that a broker accepts. A missing, blank or partly written file changes nothing. Only a regular file is followed,
    /// because a pipe can be read only once.
    pub fn follow_key_file(&self, file: impl AsRef<Path>) {
        // Symbolic links stay unresolved: Kubernetes renews a secret by replacing one.
        if let Some(file) = std::path::absolute(file).ok().filter(|file| file.is_file()) {
            let current = self.inner.shared.look(|state| state.core.credentials().cloned());
            self.inner.shared.runtime.spawn(follow(Arc::downgrade(&self.inner), file, current));
        }
    }

    async fn renew(&self, key: &Credentials) -> Result<(), ClientError> {
        self.beside_as(Some(key.clone())).await?.close();
        let deadline = Instant::now() + IDLE_WAIT;
        while self.inner.shared.look(|state| !state.calls.is_empty()) && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
        self.reauthenticate(key);
        Ok(())
    }
}

async fn follow(client: Weak<Inner>, file: PathBuf, mut current: Option<Credentials>) {
    let mut rejected: Option<(Credentials, Instant)> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let key = read_secret(&file).await.ok().flatten().map(Credentials::ApiKey);
        let is_open = |inner: &Arc<Inner>| inner.shared.look(|state| state.beside.is_some());
        let Some(client) = client.upgrade().filter(is_open).map(|inner| Client { inner }) else { return };
        let Some(key) = key.filter(|key| Some(key) != current.as_ref()) else { continue };
        if rejected.as_ref().is_some_and(|(known, at)| *known == key && at.elapsed() < REJECTED_INTERVAL) {
            continue;
        }
        match client.renew(&key).await {
            Ok(()) => current = Some(key),
            Err(ClientError::Refused(error)) => {
                tracing::warn!(file = %file.display(), %error, "the new key was rejected; keeping the previous one");
                rejected = Some((key, Instant::now()));
            }
            Err(error) => tracing::debug!(%error, "cannot verify the new key yet"),
        }
    }
}
