//! Takes the place of any service of a Compose project, and reports what it finds in its container, a fact on each line.
//!
//! - `serve NAME PORT...` answers each connection with the name.
//! - `probe MARK ITEM...` leaves the mark at each absolute path and prints the marks there, and calls each other item as an address.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::thread;
use std::time::Duration;

const PREFIX: &str = ".mark-";
/// On ports 80 and 443 an ingress waits for a request.
const GREETING: &[u8] = b"GET / HTTP/1.1\r\nHost: stand-in\r\n\r\n";
const TIMEOUT: Duration = Duration::from_secs(4);

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    // Without arguments it is a health check that passes.
    let [verb, name, items @ ..] = &args[..] else { return };
    thread::scope(|scope| {
        for item in items {
            scope.spawn(move || match verb.as_str() {
                "serve" => serve(name, item),
                _ if item.starts_with('/') => mark(name, Path::new(item)),
                _ => call(item).into_iter().for_each(|answer| println!("reaches {answer} at {item}")),
            });
        }
    });
}

fn serve(name: &str, port: &str) {
    // Services that share a network namespace may declare the same port.
    let Ok(listener) = TcpListener::bind(format!("0.0.0.0:{port}")) else { return };
    for mut client in listener.incoming().flatten() {
        let _ = client
            .read(&mut [0; GREETING.len()])
            .and_then(|_| client.write_all(format!("{PREFIX}{name}").as_bytes()));
    }
}

fn call(address: &str) -> Option<String> {
    let address = address.to_socket_addrs().ok()?.find(|address| address.is_ipv4())?;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(GREETING).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    // Any other answer is that of a proxy without a backend.
    answer.strip_prefix(PREFIX).map(str::to_owned)
}

/// A mark is a line of a file, or an empty file in a directory.
fn mark(mark: &str, path: &Path) {
    let mark = format!("{PREFIX}{mark}");
    let (kind, written, found): (_, _, Vec<String>) = if path.is_file() {
        let line = format!("\n{mark}\n");
        let written =
            fs::File::options().append(true).open(path).and_then(|mut file| file.write_all(line.as_bytes()));
        ("file", written, fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect())
    } else {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        ("directory", fs::write(path.join(&mark), ""), names)
    };
    match written.map_err(|error| error.kind()) {
        Ok(()) => println!("writes the {kind} {}", path.display()),
        Err(ErrorKind::PermissionDenied) => return println!("is denied {}", path.display()),
        Err(_) => {}
    }
    for mark in found.iter().filter_map(|name| name.strip_prefix(PREFIX)) {
        println!("finds {mark} in the {kind} {}", path.display());
    }
}
