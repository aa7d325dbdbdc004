//! Counts what a DNS server does: questions, answers, delays, and what happens to questions about names
//! outside of the cluster. Masters show the counters at `/metrics`, and agents where `--metrics` says.

use std::fmt::Write;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::wire::packet::{self, DnsTransport};

/// Transports of questions.
const TRANSPORTS: [&str; 2] = ["udp", "tcp"];

/// Codes of answers by their number; the last one stands for all others.
const CODES: [&str; 7] = ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "other"];

/// Upper bounds of delays, in seconds and in microseconds. Names of the cluster take less than the first, and
/// clients give up after the last one.
const DELAYS: [(&str, u64); 5] =
    [("0.001", 1_000), ("0.01", 10_000), ("0.1", 100_000), ("1", 1_000_000), ("5", 5_000_000)];

/// What the cache knows about a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CacheResult {
    /// It has the answer.
    Hit,
    /// A resolver is asked.
    Miss,
    /// The answer has expired and is used because all resolvers have failed lately.
    Expired,
    /// All resolvers have failed lately: they have not answered, or with errors.
    Failure,
}

const CACHE_RESULTS: [&str; 4] = ["hit", "miss", "expired", "failure"];

/// What became of a question that was sent to a resolver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardResult {
    /// The resolver knows the answer.
    Answered,
    /// The resolver answers with an error, such as SERVFAIL.
    Failed,
    /// The resolver does not answer.
    Silent,
}

const FORWARD_RESULTS: [&str; 3] = ["answered", "failed", "silent"];

/// The counters of one server since its start.
#[derive(Debug, Default)]
pub struct DnsMetrics {
    queries: [AtomicU64; TRANSPORTS.len()],
    responses: [AtomicU64; CODES.len()],
    limited_responses: AtomicU64,
    /// Responses by delay; the last counter is for those above all bounds.
    delays: [AtomicU64; DELAYS.len() + 1],
    delay_micros: AtomicU64,
    cache: [AtomicU64; CACHE_RESULTS.len()],
    forwards: [AtomicU64; FORWARD_RESULTS.len()],
    forward_micros: AtomicU64,
}

/// The values of some counters, each with its label.
pub type LabelledCounts = Vec<(&'static str, u64)>;

/// Answers that are sent at the same time, by code. They are counted here first, because threads slow each
/// other down when they change the same counters.
#[derive(Debug, Default)]
pub(crate) struct ResponseCounts([u64; CODES.len()]);

impl ResponseCounts {
    pub(crate) fn add(&mut self, reply: &[u8]) {
        let code = usize::from(packet::code(reply).low());
        self.0[code.min(CODES.len() - 1)] += 1;
    }
}

impl DnsMetrics {
    /// Counts questions.
    pub(crate) fn count_queries(&self, via: DnsTransport, number: u64) {
        add(&self.queries[usize::from(via == DnsTransport::Tcp)], number);
    }

    /// Counts an answer, which the client gets after this delay.
    pub(crate) fn count_response(&self, reply: &[u8], delay: Duration) {
        let mut responses = ResponseCounts::default();
        responses.add(reply);
        self.count_responses(&responses, delay);
    }

    /// Counts answers, which the clients get after this delay.
    pub(crate) fn count_responses(&self, responses: &ResponseCounts, delay: Duration) {
        let mut sum = 0;
        for (counter, number) in self.responses.iter().zip(responses.0).filter(|(_, number)| *number > 0) {
            add(counter, number);
            sum += number;
        }
        if sum > 0 {
            let micros = micros(delay);
            let class = DELAYS.iter().position(|(_, most)| micros <= *most).unwrap_or(DELAYS.len());
            add(&self.delays[class], sum);
            add(&self.delay_micros, micros.saturating_mul(sum));
        }
    }

    /// Counts a large answer that was truncated because the network of its client has got too many.
    pub(crate) fn count_limited_response(&self) {
        add(&self.limited_responses, 1);
    }

    pub(crate) fn count_cache(&self, result: CacheResult) {
        add(&self.cache[result as usize], 1);
    }

    pub(crate) fn count_forward(&self, result: ForwardResult, delay: Duration) {
        add(&self.forwards[result as usize], 1);
        add(&self.forward_micros, micros(delay));
    }

    /// Returns the number of questions by transport.
    pub fn queries(&self) -> LabelledCounts {
        labelled(&TRANSPORTS, &self.queries)
    }

    /// Returns the number of answers by code.
    pub fn responses(&self) -> LabelledCounts {
        labelled(&CODES, &self.responses)
    }

    /// Returns the number of answers that took at most as many seconds as the label says, as histograms of
    /// Prometheus have it, and the sum of all delays.
    pub fn delays(&self) -> (LabelledCounts, Duration) {
        let bounds = DELAYS.iter().map(|(seconds, _)| *seconds).chain(["+Inf"]);
        let mut sum = 0;
        let counts = bounds.zip(&self.delays).map(|(bound, count)| {
            sum += count.load(Relaxed);
            (bound, sum)
        });
        (counts.collect(), Duration::from_micros(self.delay_micros.load(Relaxed)))
    }

    /// Returns the number of questions for names outside of the cluster by what the cache knew.
    pub fn cache(&self) -> LabelledCounts {
        labelled(&CACHE_RESULTS, &self.cache)
    }

    /// Returns the number of questions that were sent to resolvers by what became of them, and the sum of the
    /// times that this took.
    pub fn forwards(&self) -> (LabelledCounts, Duration) {
        let time = Duration::from_micros(self.forward_micros.load(Relaxed));
        (labelled(&FORWARD_RESULTS, &self.forwards), time)
    }

    /// Returns all counters in the text format of Prometheus.
    pub fn prometheus(&self) -> String {
        let ((delays, delay_sum), (forwards, forward_time)) = (self.delays(), self.forwards());
        let answered = delays.last().map_or(0, |(_, count)| *count);
        let mut text = String::new();
        for (name, help, key, counts) in [
            ("gantry_dns_queries_total", "DNS questions by transport.", "transport", self.queries()),
            ("gantry_dns_responses_total", "DNS answers by code.", "code", self.responses()),
            (
                "gantry_dns_cache_total",
                "Questions for outside names by what the cache knew.",
                "result",
                self.cache(),
            ),
            (
                "gantry_dns_forwards_total",
                "Questions sent to outside resolvers, by result.",
                "result",
                forwards,
            ),
        ] {
            write_head(&mut text, name, "counter", help);
            write_values(&mut text, name, key, counts);
        }
        let name = "gantry_dns_response_seconds";
        write_head(&mut text, name, "histogram", "Time that clients waited for DNS answers.");
        write_values(&mut text, &format!("{name}_bucket"), "le", delays);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name}_sum {}\n{name}_count {answered}", delay_sum.as_secs_f64());
        let name = "gantry_dns_forward_seconds_total";
        write_head(&mut text, name, "counter", "Time that outside resolvers took for their answers.");
        let _ = writeln!(text, "{name} {}", forward_time.as_secs_f64());
        let name = "gantry_dns_limited_responses_total";
        let help =
            "Large DNS answers that were truncated, because a network outside of the cluster got too many.";
        write_head(&mut text, name, "counter", help);
        let _ = writeln!(text, "{name} {}", self.limited_responses.load(Relaxed));
        text
    }
}

fn write_head(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn write_values(text: &mut String, name: &str, key: &str, counts: LabelledCounts) {
    for (label, count) in counts {
        let _ = writeln!(text, "{name}{{{key}=\"{label}\"}} {count}");
    }
}

fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Relaxed);
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn labelled(labels: &[&'static str], counters: &[AtomicU64]) -> LabelledCounts {
    labels.iter().copied().zip(counters.iter().map(|counter| counter.load(Relaxed))).collect()
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::ResponseCode;
    use hickory_proto::rr::RecordType;

    use super::*;
    use crate::testing::query;

    #[test]
    fn answers_are_counted_by_code_and_delay() {
        let (metrics, question) = (DnsMetrics::default(), query("web.mesos.", RecordType::A, None));
        for (code, millis) in
            [(ResponseCode::NoError, 0), (ResponseCode::NXDomain, 2), (ResponseCode::NXDomain, 6000)]
        {
            metrics.count_response(&packet::error(&question, code), Duration::from_millis(millis));
        }
        let responses: Vec<_> = metrics.responses().into_iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!(responses, [("NOERROR", 1), ("NXDOMAIN", 2)]);
        let (delays, sum) = metrics.delays();
        let expected = [("0.001", 1), ("0.01", 2), ("0.1", 2), ("1", 2), ("5", 2), ("+Inf", 3)];
        assert_eq!((delays, sum), (expected.to_vec(), Duration::from_millis(6002)));
        let text = metrics.prometheus();
        for line in [
            "# TYPE gantry_dns_responses_total counter",
            "gantry_dns_responses_total{code=\"NXDOMAIN\"} 2",
            "# TYPE gantry_dns_response_seconds histogram",
            "gantry_dns_response_seconds_bucket{le=\"0.01\"} 2",
            "gantry_dns_response_seconds_sum 6.002",
            "gantry_dns_response_seconds_count 3",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }
}
