//! Reads the event stream for `clusterctl events`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use client::BodyStream;
use futures_util::StreamExt;
use serde_json::Value;

use crate::args::{GREEN, Output, YELLOW};
use crate::output::table::paint;
use crate::output::terminal;

/// Maximum length of a line; the masters send no longer ones.
const LINE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum time without data. Masters send an event or a comment at least every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(25);

/// Number of apps that are named of a deployment.
const APPS_NAMED_MAX: usize = 3;

/// Parses an event stream and prints its events.
#[derive(Default)]
pub(crate) struct EventReader {
    output: Output,
    pending: Vec<u8>,
    /// `id:` field of the event that is being read.
    pending_id: Option<String>,
    /// Id of the last event that was printed completely.
    pub last_id: Option<String>,
}

impl EventReader {
    pub fn new(output: Output) -> Self {
        Self { output, ..Self::default() }
    }

    /// Prints the events of a stream and returns the reason why it ended. Fails if the response is not an
    /// event stream.
    pub async fn read(&mut self, mut chunks: BodyStream) -> anyhow::Result<String> {
        (self.pending, self.pending_id) = (Vec::new(), None);
        loop {
            let chunk = match tokio::time::timeout(SILENCE_MAX, chunks.next()).await {
                Err(_) => return Ok(format!("no data for {} s", SILENCE_MAX.as_secs())),
                Ok(None) => return Ok("closed by the master".to_owned()),
                Ok(Some(Err(_))) => return Ok("the connection broke".to_owned()),
                Ok(Some(Ok(chunk))) => chunk,
            };
            self.push(&chunk)
                .context("the response is not an event stream")?
                .iter()
                .for_each(|line| print_event(self.output, line));
        }
    }

    /// Adds received bytes and returns the data of the events that they complete.
    fn push(&mut self, chunk: &[u8]) -> anyhow::Result<Vec<String>> {
        let mut events = Vec::new();
        self.pending.extend_from_slice(chunk);
        let whole = self.pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines: Vec<u8> = self.pending.drain(..whole).collect();
        for line in String::from_utf8_lossy(&lines).lines() {
            if let Some(id) = line.strip_prefix("id: ") {
                self.pending_id = Some(id.to_owned());
            }
            if let Some(data) = line.strip_prefix("data: ") {
                events.push(data.to_owned());
                // Masters send one `data:` line for each event.
                self.last_id = self.pending_id.take().or(self.last_id.take());
            }
            if line.is_empty() {
                // An id may come without an event.
                self.last_id = self.pending_id.take().or(self.last_id.take());
            }
        }
        anyhow::ensure!(self.pending.len() < LINE_BYTES_MAX, "a line is longer than 16 MiB");
        Ok(events)
    }
}

fn print_event(output: Output, data: &str) {
    let Ok(event) = serde_json::from_str::<Value>(data) else { return };
    if event["eventType"] == "gantry_events_missed" {
        terminal::print_error(&paint(
            YELLOW,
            "some events are missing: the masters keep only the latest ones",
        ));
    }
    if output == Output::Json {
        terminal::print_json(data);
        return;
    }
    let kind = event["eventType"].as_str().unwrap_or("?");
    let at = event["timestamp"].as_str().unwrap_or("");
    terminal::print(&format!("{at} {} {}", paint(GREEN, kind), short_fields(&event)));
}

/// Formats the fields of an event as `name=value`, without objects. Of the plan of a deployment it has the id and the first apps.
fn short_fields(event: &Value) -> String {
    let fields = event.as_object().into_iter().flatten();
    let short = fields.filter(|(name, _)| !matches!(name.as_str(), "eventType" | "timestamp"));
    let words = short.filter_map(|(name, value)| match value {
        Value::Object(_) | Value::Null => None,
        Value::String(text) => Some(format!("{name}={text}")),
        other => Some(format!("{name}={other}")),
    });
    let plan = &event["plan"];
    let id = plan["id"].as_str().filter(|_| event["id"].is_null()).map(|id| format!("id={id}"));
    let steps = plan["steps"].as_array().into_iter().flatten();
    let actions = steps.flat_map(|step| step["actions"].as_array().into_iter().flatten());
    let apps: BTreeSet<&str> = actions.filter_map(|action| action["app"].as_str()).collect();
    let more = (apps.len() > APPS_NAMED_MAX).then_some("...");
    let named: Vec<&str> = apps.into_iter().take(APPS_NAMED_MAX).chain(more).collect();
    let apps = (!named.is_empty()).then(|| format!("apps={}", named.join(",")));
    words.chain(id).chain(apps).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_of_a_deployment_names_it_and_its_apps() {
        let fields = |apps: &[&str], id: Value| {
            let actions: Vec<Value> = apps.iter().map(|app| json!({"app": app})).collect();
            short_fields(&json!({"id": id, "plan": {"id": "d", "steps": [{"actions": actions}]}}))
        };
        assert_eq!(fields(&["/a", "/b", "/a"], Value::Null), "id=d apps=/a,/b");
        assert_eq!(fields(&["/a", "/b", "/c", "/d"], json!("d")), "id=d apps=/a,/b,/c,...");
    }

    #[test]
    fn an_incomplete_event_does_not_change_the_last_id() {
        let mut reader = EventReader::default();
        assert_eq!(reader.push(b"event: a\r\ndata: {}\r\n\r\nid: 7\r\nevent: b\r\nda").unwrap(), ["{}"]);
        assert_eq!(reader.last_id, None, "half an event");
        assert_eq!(reader.push(b"ta: {\"x\":1}\r\n").unwrap(), ["{\"x\":1}"]);
        assert_eq!(reader.last_id.as_deref(), Some("7"));
        assert_eq!(reader.push(b"\r\ndata: 1\r\n").unwrap(), ["1"]);
        assert_eq!(reader.last_id.as_deref(), Some("7"), "an event without an id changes nothing");
        assert!(reader.push(b"\r\nid: 9\r\n\r\n").unwrap().is_empty());
        assert_eq!(reader.last_id.as_deref(), Some("9"), "an id without an event counts");
    }
}
