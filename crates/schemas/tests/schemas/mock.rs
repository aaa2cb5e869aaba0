//! A registry that serves fixed responses by path.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use lockgate_schemas::{Config, Decoder, Registry};
use serde_json::json;

use crate::timeouts::bound;

#[derive(Default)]
pub(crate) struct State {
    responses: HashMap<String, (u16, String)>,
    /// The path and the `Authorization` header of each request.
    pub(crate) requests: Vec<(String, Option<String>)>,
    pub(crate) is_silent: bool,
    unanswered: Vec<TcpStream>,
}

pub(crate) struct Mock {
    pub(crate) config: Config,
    pub(crate) state: Arc<Mutex<State>>,
}

impl Mock {
    /// Its thread ends with the test's process.
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/api/", listener.local_addr().unwrap()).parse().unwrap();
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        std::thread::spawn(move || listener.incoming().for_each(|stream| serve(stream.unwrap(), &shared)));
        Self { config: Config { url, credentials: None, ca_file: None, timeout: bound(20) }, state }
    }

    pub(crate) fn decoder(&self) -> Decoder {
        Registry::open(&self.config).unwrap().decoder()
    }

    pub(crate) fn respond(&self, path: &str, status: u16, body: &str) {
        self.state.lock().unwrap().responses.insert(format!("/api/{path}"), (status, body.into()));
    }

    /// The references are the names of subjects.
    pub(crate) fn schema(&self, id: u32, kind: &str, text: &str, references: &[&str]) {
        self.respond(&format!("schemas/ids/{id}"), 200, &registered(kind, text, references));
    }

    pub(crate) fn subject(&self, name: &str, kind: &str, text: &str, references: &[&str]) {
        let path = format!("subjects/{}/versions/1?deleted=true", name.replace('/', "%2F"));
        self.respond(&path, 200, &registered(kind, text, references));
    }

    pub(crate) fn requests(&self) -> usize {
        self.state.lock().unwrap().requests.len()
    }
}

fn registered(kind: &str, text: &str, references: &[&str]) -> String {
    let references = references.iter().map(|name| json!({ "name": name, "subject": name, "version": 1 }));
    json!({ "schemaType": kind, "schema": text, "references": Vec::from_iter(references) }).to_string()
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { return };
    let authorization = head.iter().find_map(|line| line.strip_prefix("authorization: "));
    let mut state = state.lock().unwrap();
    state.requests.push((path.into(), authorization.map(String::from)));
    if state.is_silent {
        return state.unanswered.push(stream);
    }
    let (status, body) = state.responses.get(path).cloned().unwrap_or((404, "{}".into()));
    let head =
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\nlocation: /moved\r\ncontent-length: {}", body.len());
    // The client closes the connection if the response is too large.
    drop(write!(stream, "{head}\r\n\r\n{body}"));
}
