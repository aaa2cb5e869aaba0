//! A client that connects on first use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use lockgate_client::{
    Client, ClientConfig, ClientError, ConnectOptions, ConnectionEvents, Credentials, wait_for_broker,
};
use tokio::sync::{OnceCell, oneshot};

use crate::arguments::Arguments;
use crate::events::Events;
use crate::failure::Failure;

pub(crate) struct Connection {
    options: Mutex<ConnectOptions>,
    config: ClientConfig,
    client: OnceCell<Client>,
    is_closed: AtomicBool,
    /// Waits for the first connection.
    observer: Mutex<Option<oneshot::Sender<ConnectionEvents>>>,
}

impl Connection {
    pub(crate) fn new(mut arguments: Arguments) -> Result<Self, Failure> {
        let (mut options, mut config) = (ConnectOptions::default(), ClientConfig::default());
        options.server = arguments.take("server")?;
        options.api_key = arguments.take("api_key")?;
        options.api_key_file = arguments.take("api_key_file")?;
        options.user = arguments.take("user")?;
        options.password = arguments.take("password")?;
        options.password_file = arguments.take("password_file")?;
        options.tls = arguments.take("tls")?;
        options.tls_ca = arguments.take("tls_ca")?;
        options.tls_cert = arguments.take("tls_cert")?;
        options.tls_key = arguments.take("tls_key")?;
        options.tls_server_name = arguments.take("tls_server_name")?;
        options.quic = arguments.take("quic")?;
        options.zone = arguments.take("zone")?;
        arguments.assign("client_id", &mut config.client_id)?;
        arguments.assign("timeout", &mut config.call_timeout)?;
        arguments.assign("connect_timeout", &mut config.connect_timeout)?;
        arguments.finish()?;
        Ok(Self {
            options: options.or_env().into(),
            config,
            client: OnceCell::new(),
            is_closed: false.into(),
            observer: None.into(),
        })
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.config.call_timeout
    }

    pub(crate) async fn client(&self) -> Result<&Client, Failure> {
        self.client_within(self.timeout()).await
    }

    /// The first connection is retried for up to `limit`.
    pub(crate) async fn client_within(&self, limit: Duration) -> Result<&Client, Failure> {
        if !self.client.initialized() && !self.is_closed.load(Ordering::SeqCst) {
            // The time behind another call's attempts counts, so that each call gets the reason within its timeout.
            let started = tokio::time::Instant::now();
            let left = || limit.saturating_sub(started.elapsed());
            let connect = self.client.get_or_try_init(|| wait_for_broker(left(), || self.connect()));
            self.bounded("connecting", Box::pin(connect)).await??;
            self.notify_observer();
        }
        self.client.get().filter(|_| !self.is_closed.load(Ordering::SeqCst)).ok_or_else(|| ClientError::Closed.into())
    }

    async fn connect(&self) -> Result<Client, ClientError> {
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(ClientError::Closed);
        }
        let options = self.options.lock().unwrap_or_else(PoisonError::into_inner).clone();
        options.connect(self.config.clone()).await
    }

    pub(crate) fn events(&self) -> Events {
        let (observer, connected) = oneshot::channel();
        *self.observer.lock().unwrap_or_else(PoisonError::into_inner) = Some(observer);
        self.notify_observer();
        Events::new(connected)
    }

    fn notify_observer(&self) {
        let mut observer = self.observer.lock().unwrap_or_else(PoisonError::into_inner);
        let is_decided = self.client.initialized() || self.is_closed.load(Ordering::SeqCst);
        if let Some((observer, client)) = observer.take_if(|_| is_decided).zip(self.client.get()) {
            drop(observer.send(client.connection_events()));
        }
    }

    /// Bounds a step that queues behind other calls, each of which may take the whole timeout.
    pub(crate) async fn bounded<T>(&self, activity: &str, step: impl Future<Output = T>) -> Result<T, Failure> {
        let after = self.timeout().saturating_add(self.config.connect_timeout);
        let timed_out = |_| ClientError::Unavailable { after, last: format!("still {activity}") }.into();
        tokio::time::timeout(after, step).await.map_err(timed_out)
    }

    pub(crate) fn reauthenticate(&self, key: String) {
        let mut options = self.options.lock().unwrap_or_else(PoisonError::into_inner);
        (options.api_key, options.user, options.password) = (Some(key.clone()), None, None);
        if let Some(client) = self.client.get() {
            client.reauthenticate(&Credentials::ApiKey(key.trim().into()));
        }
    }

    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.notify_observer();
        if let Some(client) = self.client.get() {
            client.end().await;
        }
    }
}
