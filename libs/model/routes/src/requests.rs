//! The record of one request, on its way from an ingress to its agent's archive and in there.
//!
//! 1. The ingress writes a [`SpoolLine`] when a request ends, and appends these to a file in its directory (`ingress::request_log`).
//! 2. The agent takes that file each second and before a search, and moves the records into its log archive
//!    (`log_archive::requests`). While it is away, the file grows up to a limit.
//! 3. The leader asks the agents of all ingresses, and merges their answers by time (`rest::handlers::served_requests`).
//!
//! At every step errors and slow requests are kept apart from the others, and dropped last. Whatever is dropped leaves a gap.
//!
//! Both are lines of fields with tabs between them, which none of the fields can contain. Later releases may append fields.

use std::io::Write;

/// The header with the id of a request, which the task and the visitor get.
pub const REQUEST_ID_HEADER: &str = "x-request-id";
/// The longest id that a client can bring. A UUID has 36 characters, and a trace id of AWS 40.
const REQUEST_ID_BYTES_MAX: usize = 128;
/// From this duration on a request is kept as long as errors are.
pub const SLOW_MICROS: u64 = 1_000_000;

/// Whether a text can be the id of a request. It needs no quoting in a URL or a shell.
pub fn is_request_id(text: &[u8]) -> bool {
    text.len() <= REQUEST_ID_BYTES_MAX
        && text.first().is_some_and(u8::is_ascii_alphanumeric)
        && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte))
}

/// What is recorded of a request. Texts are empty where they don't apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestRecord<'a> {
    /// See [`REQUEST_ID_HEADER`].
    pub id: &'a str,
    /// 499 if the client has left before the response.
    pub status: u16,
    /// The time until the end of the response, or until the switch to another protocol.
    pub micros: u64,
    /// The size of the response's body.
    pub bytes: u64,
    /// Why the ingress has answered by itself, or the response has broken off.
    pub error: &'a str,
    /// The host and the path of the route, or its port.
    pub route: &'a str,
    /// The method.
    pub method: &'a str,
    /// The version of HTTP.
    pub protocol: &'a str,
    /// The host that the client has asked for.
    pub host: &'a str,
    /// The path, without its query.
    pub path: &'a str,
    /// The client's address.
    pub client: &'a str,
    /// The address of the task that has got the request last.
    pub backend: &'a str,
    /// The id of that task.
    pub task: &'a str,
    /// The version of its definition.
    pub version: &'a str,
}

impl<'a> RequestRecord<'a> {
    /// Whether the task or the load balancer has failed the visitor.
    pub fn is_error(&self) -> bool {
        // The load balancer's own refusals, such as a rate limit, have a status from 400 on.
        let has_broken_off = self.status < 400 && !self.error.is_empty();
        self.status >= 500 || has_broken_off
    }

    /// Whether it is among the last to be dropped.
    pub fn is_notable(&self) -> bool {
        self.is_error() || self.micros >= SLOW_MICROS
    }

    /// Appends the record, without a line break.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Self { id, status, micros, bytes, .. } = self;
        write!(out, "{id}\t{status}\t{micros}\t{bytes}").expect("a vector takes any text");
        let Self { error, route, method, protocol, host, path, client, backend, task, version, .. } = *self;
        for text in [error, route, method, protocol, host, path, client, backend, task, version] {
            out.push(b'\t');
            out.extend_from_slice(text.as_bytes());
        }
    }

    /// Reads what [`Self::write`] has written.
    pub fn read(line: &'a [u8]) -> Option<Self> {
        let mut fields = str::from_utf8(line).ok()?.split('\t');
        Some(Self {
            id: fields.next()?,
            status: fields.next()?.parse().ok()?,
            micros: fields.next()?.parse().ok()?,
            bytes: fields.next()?.parse().ok()?,
            error: fields.next()?,
            route: fields.next()?,
            method: fields.next()?,
            protocol: fields.next()?,
            host: fields.next()?,
            path: fields.next()?,
            client: fields.next()?,
            backend: fields.next()?,
            task: fields.next()?,
            version: fields.next()?,
        })
    }
}

/// One line of the file that an ingress leaves for its agent. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpoolLine<'a> {
    /// When the request has ended, or the last one of a gap.
    pub time: u64,
    /// The app of its route; empty without one.
    pub app: &'a str,
    /// See [`RequestRecord::is_notable`].
    pub is_notable: bool,
    /// What it says.
    pub content: Spooled<'a>,
}

/// The content of a [`SpoolLine`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spooled<'a> {
    /// A [`RequestRecord`] as it is written.
    Record(&'a [u8]),
    /// Requests were dropped from this time on.
    Gap(u64),
}

impl<'a> SpoolLine<'a> {
    /// Appends the line of a request.
    pub fn write_record(time: u64, app: &str, record: &RequestRecord<'_>, out: &mut Vec<u8>) {
        let kind = if record.is_notable() { 'n' } else { 'o' };
        write!(out, "{time}\t{app}\t{kind}\t").expect("a vector takes any text");
        record.write(out);
        out.push(b'\n');
    }

    /// Appends the line of a gap.
    pub fn write_gap(first: u64, last: u64, app: &str, is_notable: bool, out: &mut Vec<u8>) {
        let kind = if is_notable { 'N' } else { 'O' };
        writeln!(out, "{last}\t{app}\t{kind}\t{first}").expect("a vector takes any text");
    }

    /// Reads a line with its line break. `None` if a crash has cut it short.
    pub fn read(line: &'a [u8]) -> Option<Self> {
        let number = |field| str::from_utf8(field).ok()?.parse().ok();
        let mut fields = line.strip_suffix(b"\n")?.splitn(4, |byte| *byte == b'\t');
        let (time, app) = (number(fields.next()?)?, str::from_utf8(fields.next()?).ok()?);
        let (kind, rest) = (fields.next()?, fields.next()?);
        let content = match kind {
            b"n" | b"o" => Spooled::Record(rest),
            b"N" | b"O" => Spooled::Gap(number(rest)?),
            _ => return None,
        };
        Some(Self { time, app, is_notable: kind.eq_ignore_ascii_case(b"n"), content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spooled_line_reads_as_it_was_written_and_no_part_of_it_does() {
        let record =
            RequestRecord {
                id: "a", status: 504, micros: 7, path: "/ü", version: "v", ..Default::default()
            };
        let mut line = Vec::new();
        SpoolLine::write_record(5, "/web", &record, &mut line);
        let read = SpoolLine::read(&line).unwrap();
        assert_eq!((read.time, read.app, read.is_notable), (5, "/web", true));
        assert!(matches!(read.content, Spooled::Record(text) if RequestRecord::read(text) == Some(record)));
        assert!((0..line.len()).all(|end| SpoolLine::read(&line[..end]).is_none()));

        line.clear();
        SpoolLine::write_gap(3, 9, "", false, &mut line);
        let gap = SpoolLine { time: 9, app: "", is_notable: false, content: Spooled::Gap(3) };
        assert_eq!(SpoolLine::read(&line), Some(gap));
    }

    #[test]
    fn errors_and_slow_requests_are_notable_and_refusals_are_not() {
        let is_notable = |status, micros, error| {
            RequestRecord { status, micros, error, ..Default::default() }.is_notable()
        };
        assert!(
            is_notable(500, 1, "") && is_notable(200, SLOW_MICROS, "") && is_notable(200, 1, "broke off")
        );
        assert!(!is_notable(200, 1, "") && !is_notable(404, 1, "") && !is_notable(429, 1, "too many"));
    }

    #[test]
    fn an_id_needs_no_quoting() {
        assert!(is_request_id(b"0af7651916cd43dd-8448.eb211c80319c"));
        for text in ["", "-x", "a b", "a\tb", "a/b", "$(a)", &"a".repeat(129)] {
            assert!(!is_request_id(text.as_bytes()), "{text}");
        }
    }
}
