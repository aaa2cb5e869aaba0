//! Every way into a broker: what serves, and what is said on both sides where it does not.

mod certificates;
mod listeners;
mod openssl_files;
mod other_languages;
mod quic;
mod tls;
mod websocket;
