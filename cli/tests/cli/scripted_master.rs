//! A fake master with scripted responses, for situations that real masters are rarely in.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A fake master that listens until the test ends and records its requests.
pub struct ScriptedMaster {
    pub base: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl ScriptedMaster {
    /// Starts a fake master. `answer` gets the number of earlier requests with the same request line, the
    /// request line and the headers, and returns the bytes of the response. Then the connection is closed.
    pub fn new(answer: impl Fn(usize, &str, &str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = requests.clone();
        let answer = Arc::new(Mutex::new(answer));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (recorded, answer) = (recorded.clone(), answer.clone());
                // A client that no longer waits for an answer may keep its connection open without a request.
                std::thread::spawn(move || {
                    let Some((line, headers)) = read_request(&stream) else { return };
                    let answer = answer.lock().unwrap();
                    let before = {
                        let mut recorded: std::sync::MutexGuard<'_, Vec<String>> = recorded.lock().unwrap();
                        recorded.push(line.clone());
                        recorded.iter().filter(|one| **one == line).count() - 1
                    };
                    let _ = (&stream).write_all(answer(before, &line, &headers).as_bytes());
                });
            }
        });
        Self { base, requests }
    }

    /// Counts the requests whose request line starts with `beginning`.
    pub fn request_count(&self, beginning: &str) -> usize {
        self.requests.lock().unwrap().iter().filter(|line| line.starts_with(beginning)).count()
    }
}

fn read_request(stream: &TcpStream) -> Option<(String, String)> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let (mut headers, mut length) = (String::new(), 0);
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).ok()?;
        if header.trim().is_empty() {
            break;
        }
        let header = header.to_ascii_lowercase();
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse().ok()?;
        }
        headers.push_str(&header);
    }
    reader.take(length).read_to_end(&mut Vec::new()).ok()?;
    // Every request of `clusterctl` has this parameter.
    let line = line.trim().trim_end_matches(" HTTP/1.1").trim_end_matches("extensions=true");
    Some((line.trim_end_matches(['?', '&']).to_owned(), headers))
}

/// Returns a complete response.
pub fn response(status: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\nX-Gantry-Level: 20\r\n{headers}\r\n{body}"
    )
}

/// Returns a complete response with the status 200.
pub fn ok(body: impl std::fmt::Display) -> String {
    response("200 OK", "", &body.to_string())
}

/// Returns the beginning of a response that never ends.
pub fn unfinished_response(kind: &str, body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: 1000000\r\n\r\n{body}")
}
