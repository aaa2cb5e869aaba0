//! Serves the dashboard's embedded files. They contain no data, so they need no credentials.

use axum::Router;
use axum::http::header;
use axum::routing::get;

use crate::Api;

/// Each file's path in the crate, and its content.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// Even if users' text became markup, it could neither run a script nor send anything elsewhere.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(crate) fn router() -> Router<Api> {
    FILES.iter().fold(Router::new(), |router, &(name, content)| {
        let media_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => return router,
        };
        let headers = [
            (header::CONTENT_TYPE, media_type),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::CACHE_CONTROL, "no-cache"),
        ];
        let path = if name == "dashboard/index.html" { "/".to_owned() } else { format!("/{name}") };
        router.route(&path, get(move || async move { (headers, content) }))
    })
}
