//! The protobuf messages of OTLP's log service. The field numbers are those of `opentelemetry/proto/logs/v1`. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;

use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Batch;
use crate::batch::without_break;

/// Where lines are sent. It is a secret, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The complete URL.
    pub url: String,
    /// The headers of each request.
    pub headers: BTreeMap<String, String>,
    /// When shipping was turned on. Receivers refuse old lines, so earlier ones are not sent.
    pub since: Timestamp,
}

/// Appends the lines from the time `since` on to a request, as one `ResourceLogs`. Returns the number of records.
pub(crate) fn encode(batch: &Batch, since: u64, host: &str, request: &mut Vec<u8>) -> u64 {
    let source = &batch.source;
    let path = source.task.instance.owner.path();
    let (group, name) = path.rsplit_once('/').unwrap_or_default();
    let resource =
        [("service.name", name), ("service.namespace", group.trim_start_matches('/')), ("host.name", host)];
    // Receivers make a stream of each resource, so what changes with every task belongs to the record.
    let of_line = attributes(
        6,
        &[
            ("gantry.task.id", &source.task.of_container(0).to_string()),
            ("gantry.version", &source.version.to_string()),
            ("container.name", &source.container),
            ("log.iostream", source.file.name()),
        ],
    );
    let of_gap = [&of_line[..], &attributes(6, &[("gantry.gap", "rotated")])].concat();
    let gaps = batch
        .gaps
        .iter()
        .map(|(_, time)| (*time, &b"(output is missing here: the log was rotated)"[..], &of_gap));
    let lines = batch.lines().map(|(time, place)| (time, without_break(&batch.text[place]), &of_line));
    let records = gaps.chain(lines).filter(|(time, ..)| *time >= since).map(|(time, line, attributes)| {
        const TIME_UNIX_NANO: u8 = 1 << 3 | 1;
        field(2, &[&[TIME_UNIX_NANO], &time.to_le_bytes(), &field(5, &[&any_value(line)]), attributes])
    });
    let records: Vec<Vec<u8>> = records.collect();
    if !records.is_empty() {
        request.extend(field(1, &[&field(1, &[&attributes(1, &resource)]), &field(2, &[&records.concat()])]));
    }
    records.len() as u64
}

/// Returns `partial_success.rejected_log_records` of a response.
pub fn rejected_records(response: &[u8]) -> u64 {
    // Postcard's integers are protobuf's varints.
    match postcard::from_bytes::<(u8, u64, u8, u64)>(response) {
        Ok((0x0a, _, 0x08, count)) => count,
        _ => 0,
    }
}

/// Encodes a length-delimited field with a number below 16.
fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let head = postcard::to_extend(&(number << 3 | 2, length), Vec::with_capacity(length + 6));
    let mut bytes = head.expect("a vector takes any number");
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes
}

/// A `string_value` that is not UTF-8 would fail the whole request, so such a line is a `bytes_value`.
fn any_value(value: &[u8]) -> Vec<u8> {
    field(if str::from_utf8(value).is_ok() { 1 } else { 7 }, &[value])
}

fn attributes(number: u8, pairs: &[(&str, &str)]) -> Vec<u8> {
    let encode = |(key, value): &(&str, &str)| {
        field(number, &[&field(1, &[key.as_bytes()]), &field(2, &[&any_value(value.as_bytes())])])
    };
    pairs.iter().filter(|(_, value)| !value.is_empty()).flat_map(encode).collect()
}
