//! A receiver that records requests. Below `/slack` and `/discord` it refuses what breaks the documented limits of these services,
//! and what they would take for a mention. `/busy` answers 429 once, `/moved` redirects, and `/hangs` never answers.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::Context;
use harness::wait_until;
use serde_json::{Value, json};

#[derive(Clone, Debug)]
pub struct Received {
    pub path: String,
    pub headers: BTreeMap<String, String>,
    pub body: String,
    pub at: Instant,
    pub status: u16,
}

pub struct StandIn {
    pub address: SocketAddr,
    received: Arc<Mutex<Vec<Received>>>,
}

impl StandIn {
    pub fn start() -> anyhow::Result<Self> {
        Self::start_on("127.0.0.1:0")
    }

    pub fn start_on(address: &str) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let stand_in = Self { address: listener.local_addr()?, received: Arc::default() };
        let received = stand_in.received.clone();
        std::thread::spawn(move || {
            let mut hanging = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let Ok(mut request) = read(&stream) else { continue };
                if request.path == "/hangs" {
                    hanging.push(stream);
                    continue;
                }
                let mut received = received.lock().unwrap();
                request.status =
                    status(&request, received.iter().rfind(|earlier| earlier.path == request.path));
                let _ = write!(
                    stream,
                    "HTTP/1.1 {} -\r\nLocation: /elsewhere\r\nRetry-After: 4\r\nContent-Length: 0\r\n\r\n",
                    request.status
                );
                received.push(request);
            }
        });
        Ok(stand_in)
    }

    pub fn at(&self, path: &str) -> Vec<Received> {
        self.received.lock().unwrap().iter().filter(|request| request.path == path).cloned().collect()
    }

    /// Waits until a request with this text was accepted.
    pub fn wait_for(&self, path: &str, text: &str) -> anyhow::Result<Received> {
        wait_until(&format!("`{text}` at {path}"), || {
            let all = self.at(path);
            all.iter()
                .find(|request| request.status == 200 && request.body.contains(text))
                .cloned()
                .with_context(|| format!("{all:?}"))
        })
    }
}

fn read(stream: &TcpStream) -> anyhow::Result<Received> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).context("no path")?.to_owned();
    let headers = head.iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> =
        headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let mut body = String::new();
    reader
        .take(headers.get("content-length").map_or(Ok(0), |length| length.parse())?)
        .read_to_string(&mut body)?;
    Ok(Received { path, headers, body, at: Instant::now(), status: 0 })
}

fn status(request: &Received, last: Option<&Received>) -> u16 {
    let is_json = request.headers.get("content-type").is_some_and(|kind| kind == "application/json");
    let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
    let text = |key: &str, limit| {
        body[key].as_str().filter(|text| {
            is_json && (1..=limit).contains(&text.encode_utf16().count()) && text.matches('`').count() == 6
        })
    };
    let is_escaped = |text: &str| {
        !text.contains(['<', '>'])
            && text
                .split('&')
                .skip(1)
                .all(|rest| ["amp;", "lt;", "gt;"].iter().any(|name| rest.starts_with(name)))
    };
    match request.path.as_str() {
        "/slack" if last.is_some_and(|last| last.at.elapsed().as_secs() < 1) => 429,
        "/slack" if !text("text", 4000).is_some_and(is_escaped) => 400,
        "/discord" if text("content", 2000).is_none() || body["allowed_mentions"] != json!({"parse": []}) => {
            400
        }
        "/busy" if last.is_none() => 429,
        path if path.starts_with("/moved") => 307,
        _ => 200,
    }
}
