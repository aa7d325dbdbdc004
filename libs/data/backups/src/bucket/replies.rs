//! Decides what the name of an S3 server and its replies mean.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::CONTENT_RANGE;
use hyper::{Response, StatusCode};

use crate::limits::BUCKET_RETRY_SECONDS;

const AMAZON: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];
/// Other providers whose servers are named `s3.REGION`. In a private domain, that label could mean anything.
const REGIONAL: [&str; 2] = [".backblazeb2.com", ".wasabisys.com"];

/// Where requests go, and the region that they are signed for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) server: String,
    pub(super) region: String,
}

impl Endpoint {
    /// An empty `region` is taken from the name of the server.
    pub(super) fn new(server: &str, region: &str) -> Self {
        let region = if region.is_empty() { region_in(server).unwrap_or("us-east-1") } else { region };
        Self { server: server.to_owned(), region: region.to_owned() }
    }

    /// Returns the endpoint that a refusal asks for, if that is another. Only Amazon's servers are exchanged, and for one another.
    pub(super) fn corrected_by(&self, reply: &Response<Bytes>) -> Option<Self> {
        let text = matches!(reply.status().as_u16(), 301 | 307 | 400 | 403).then(|| text_of(reply))?;
        let region = (reply.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok()))
            .or_else(|| between(text, "<Region>", "<"))
            .or_else(|| between(text, "expecting '", "'"))
            .or_else(|| between(text, "<Message>The ", " location constraint"))
            .filter(|region| is_region(region))?;
        let is_amazon = self.server.starts_with("s3") && AMAZON.iter().any(|end| self.server.ends_with(end));
        let server = match region_in(&self.server) {
            Some(old) if is_amazon => self.server.replace(old, region),
            _ if self.server == "s3.amazonaws.com" => format!("s3.{region}.amazonaws.com"),
            _ => self.server.clone(),
        };
        Some(Self { server, region: region.to_owned() }).filter(|other| other != self)
    }
}

fn is_region(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..64).contains(&name.len()) && name.bytes().all(is_plain) && name != "unspecified"
}

fn region_in(server: &str) -> Option<&str> {
    let host = server.split(':').next()?;
    let labels = AMAZON.iter().chain(&REGIONAL).find_map(|domain| host.strip_suffix(domain))?;
    let last = labels.trim_end_matches(".vpce").rsplit('.').next()?.trim_start_matches("s3-");
    Some(last).filter(|name| name.matches('-').count() >= 2)
}

fn text_of(reply: &Response<Bytes>) -> &str {
    str::from_utf8(reply.body()).unwrap_or_default()
}

pub(super) fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

/// Whether the same request may succeed later. 507 is a full disk, which needs an operator.
pub(super) fn is_transient(reply: &Response<Bytes>) -> bool {
    match reply.status().as_u16() {
        501 | 505 | 507 => false,
        408 | 429 | 499.. => true,
        400.. => matches!(
            between(text_of(reply), "<Code>", "<"),
            Some("RequestTimeout" | "IncompleteBody" | "BadDigest" | "OperationAborted" | "SlowDown")
        ),
        _ => false,
    }
}

/// The best that a server has done during one piece of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contact {
    Unreachable,
    Busy,
    Working,
}

/// Returns how long a request is retried. Before the first reply no work is lost by giving up, and a new target may be mistyped.
pub(super) fn retry_time(contact: Contact, is_new_target: bool) -> Duration {
    Duration::from_secs(match (contact, is_new_target) {
        (Contact::Unreachable, true) => 3,
        (Contact::Unreachable, false) | (Contact::Busy, true) => 120,
        _ => BUCKET_RETRY_SECONDS,
    })
}

/// Turns a part that came with status 200, as from `rclone serve s3`, into a regular one. object_store then checks its bounds.
pub(super) fn mark_as_partial(reply: &mut Response<Bytes>) -> Option<()> {
    let range = reply.headers().get(CONTENT_RANGE).filter(|_| reply.status().is_success())?.to_str().ok()?;
    let first: u64 = between(range, "bytes ", "-")?.parse().ok()?;
    // A server may repeat the requested end, even if the file is shorter.
    let last = first.checked_add(reply.body().len() as u64)?.checked_sub(1)?;
    let range = format!("bytes {first}-{last}/{}", range.rsplit_once('/')?.1).parse().ok()?;
    reply.headers_mut().insert(CONTENT_RANGE, range);
    *reply.status_mut() = StatusCode::PARTIAL_CONTENT;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u16, body: &'static str) -> Response<Bytes> {
        Response::builder().status(status).body(body.into()).unwrap()
    }

    #[test]
    fn the_region_comes_from_the_name_of_a_known_provider_unless_it_is_given() {
        for (server, region) in [
            ("s3.eu-central-1.amazonaws.com:443", "eu-central-1"),
            ("s3-eu-west-1.amazonaws.com", "eu-west-1"),
            ("s3.dualstack.cn-north-1.amazonaws.com.cn", "cn-north-1"),
            ("bucket.vpce-1a-2b.s3.us-gov-west-1.vpce.amazonaws.com", "us-gov-west-1"),
            ("s3.us-west-004.backblazeb2.com", "us-west-004"),
            ("s3-external-1.amazonaws.com", "us-east-1"),
            ("s3.amazonaws.com", "us-east-1"),
            ("s3.my-rack-1.example.com", "us-east-1"),
        ] {
            assert_eq!(Endpoint::new(server, "").region, region);
            assert_eq!(Endpoint::new(server, "auto").region, "auto");
        }
    }

    #[test]
    fn a_refusal_changes_the_region_and_no_server_but_amazons() {
        let mut moved = reply(301, "");
        moved.headers_mut().insert("x-amz-bucket-region", "af-south-1".parse().unwrap());
        for refusal in [
            moved,
            reply(400, "<Region>af-south-1</Region>"),
            reply(400, "wrong; expecting 'af-south-1'"),
            reply(400, "<Message>The af-south-1 location constraint is"),
        ] {
            for (from, to) in [
                ("s3.amazonaws.com", "s3.af-south-1.amazonaws.com"),
                ("s3.dualstack.us-west-2.amazonaws.com", "s3.dualstack.af-south-1.amazonaws.com"),
                ("nas:9000", "nas:9000"),
            ] {
                let corrected = Endpoint::new(from, "").corrected_by(&refusal).unwrap();
                assert_eq!(corrected, Endpoint::new(to, "af-south-1"));
                assert_eq!(corrected.corrected_by(&refusal), None);
            }
        }
        for other in [reply(400, "<Region>example.com/</Region>"), reply(200, "<Region>a</Region>")] {
            assert_eq!(Endpoint::new("s3.amazonaws.com", "").corrected_by(&other), None);
        }
    }

    #[test]
    fn overload_is_retried_for_less_time_than_the_leader_waits_and_refusals_are_not() {
        assert!([408, 429, 500, 502, 503, 522].iter().all(|status| is_transient(&reply(*status, ""))));
        assert!(![200, 301, 400, 403, 404, 501, 507].iter().any(|status| is_transient(&reply(*status, ""))));
        assert!(is_transient(&reply(400, "<Code>RequestTimeout</Code>")));
        assert!(retry_time(Contact::Busy, false).as_secs() * 2 < spec::limits::BACKUP_STALL_SECONDS);
    }
}
