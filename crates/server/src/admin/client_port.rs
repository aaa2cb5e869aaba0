//! Serves the HTTP API's data routes on the connections that shards relay from the client listeners.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderValue, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use lockgate_http::{Peer, Port};
use tokio::runtime::Handle;

use crate::net::http::{HttpConnection, HttpServer, MAX_API_HEAD_BYTES};

/// How long the next request's head may take. A proxy, whose timeout is commonly 60 or 90 s, should close first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(super) struct ClientPort {
    pub(super) runtime: Handle,
    pub(super) routes: Router,
    /// Whether all client listeners bind loopback.
    pub(super) is_local: bool,
}

impl HttpServer for ClientPort {
    fn serve(&self, HttpConnection { stream, address, listener, certificate, mut shutdown }: HttpConnection) {
        let port = Port::Client { is_local: self.is_local, certificate, listener };
        let peer = Peer { address, port, is_authenticated: Arc::default() };
        let routes = TowerToHyperService::new(self.routes.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(peer.clone()));
            let (response, is_authenticated) = (routes.call(request), peer.is_authenticated.clone());
            async move {
                let mut response = response.await?;
                // As with the other protocols, an unauthenticated client cannot hold on to a connection.
                if !is_authenticated.load(Ordering::Relaxed) {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        self.runtime.spawn(async move {
            let mut builder = http1::Builder::new();
            builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_API_HEAD_BYTES);
            let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
            loop {
                tokio::select! {
                    biased;
                    result = &mut connection => {
                        if let Err(error) = result {
                            tracing::debug!("HTTP connection from {address} closed: {error}");
                        }
                        return;
                    }
                    changed = shutdown.changed() => match changed {
                        Ok(()) => connection.as_mut().graceful_shutdown(),
                        // Dropping the connection cancels its request.
                        Err(_) => return,
                    },
                }
            }
        });
    }
}
