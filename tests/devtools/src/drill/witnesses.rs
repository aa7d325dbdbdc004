//! Those who keep the drill's records: the visitors, the receiver of alerts, and someone who watches `status`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use base::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

use super::laptop::{Laptop, items, now, text};
use super::rules::{self, Finding, Period};

pub(super) const ALERTS_ADDRESS: &str = "198.51.100.1:9001";

#[derive(Default)]
pub(super) struct Records {
    pub acknowledged: Vec<Period>,
    pub announced_losses: Vec<Period>,
    /// How many visitors in a row were served.
    pub streak: usize,
    /// Since when all have failed, while the shop was open and the masters could have said so.
    pub failing_since: Option<Timestamp>,
    /// Whether the shop is meant to serve.
    pub is_open: bool,
    /// The latest answers of `status` and `volumes`, or null.
    pub status: Value,
    pub volumes: Value,
    /// The alerts that fire, by their keys.
    pub alerts: BTreeMap<String, Value>,
    pub findings: Vec<Finding>,
    is_over: bool,
}

impl Records {
    /// Returns the warnings and critical problems.
    pub fn problems(&self) -> impl Iterator<Item = &Value> {
        current_problems(&self.status)
    }
}

pub(super) fn current_problems(status: &Value) -> impl Iterator<Item = &Value> {
    items(&status["problems"]).filter(|it| is_current(it))
}

/// Whether a problem or an alert says that something is wrong now. All members of ps-lite exit when one is lost, and Gantry rightly
/// recalls repeated crashes for up to ten minutes, which is longer than a round.
fn is_current(problem: &Value) -> bool {
    problem["severity"] != "notice"
        && !super::rules::is_about_rollback(&problem["reason"])
        && !text(&problem["reason"]).contains("ready now; its tasks keep failing")
}

pub(super) fn database(volumes: &Value) -> &Value {
    items(volumes).find(|volume| volume["owner"] == "/shop/data").unwrap_or(&Value::Null)
}

pub(super) struct Witnesses<'a> {
    pub laptop: &'a Laptop,
    records: Mutex<Records>,
}

impl<'a> Witnesses<'a> {
    /// Keeps records while `work` runs.
    pub fn attend<T>(
        laptop: &'a Laptop,
        work: impl FnOnce(&Self) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T>
    where
        T: Send,
    {
        let all = Self { laptop, records: Mutex::default() };
        let listener = TcpListener::bind(ALERTS_ADDRESS)?;
        listener.set_nonblocking(true)?;
        let mut last_seen = Value::Null;
        std::thread::scope(|scope| {
            scope.spawn(|| all.repeat(600, || all.order()));
            scope.spawn(|| all.repeat(4000, || all.watch(&mut last_seen)));
            scope.spawn(|| {
                all.repeat(100, || drop(listener.accept().map(|(stream, _)| all.receive(&stream))))
            });
            let result = scope.spawn(|| work(&all)).join();
            all.records().is_over = true;
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }

    pub fn report(&self, finding: impl Into<Option<Finding>>) {
        let findings = &mut self.records().findings;
        if let Some(finding) = finding.into().filter(|it| !findings.contains(it)) {
            self.laptop.log("commands.log", &format!("FOUND {finding}"));
            findings.push(finding);
        }
    }

    /// Returns the orders that the shop has.
    pub fn stored_orders(&self) -> anyhow::Result<BTreeSet<Timestamp>> {
        Ok(self.laptop.ask("visit /orders -f")?.lines().filter_map(|line| line.parse().ok()).collect())
    }

    fn repeat(&self, pause_millis: u64, mut work: impl FnMut()) {
        while !self.records().is_over {
            work();
            std::thread::sleep(Duration::from_millis(pause_millis));
        }
    }

    fn order(&self) {
        let sent = now();
        let answer = self.laptop.ask(&format!("visit /orders -d {sent}")).unwrap_or_default();
        self.laptop.log("visitors.log", &format!("{answer:?}"));
        let mut records = self.records();
        if answer == format!("{sent}\n200") {
            records.acknowledged.push(Period(sent, now()));
            (records.streak, records.failing_since) = (records.streak + 1, None);
        } else {
            records.streak = 0;
            records.failing_since = records.failing_since.or(Some(sent)).filter(|_| records.is_open);
        }
    }

    /// `last_seen` is the database's volume, as it was last listed.
    fn watch(&self, last_seen: &mut Value) {
        let (status, volumes) = (self.laptop.json("status"), self.laptop.json("volumes"));
        let mut records = self.records();
        if status["problems"] != records.status["problems"] {
            let lines = items(&status["problems"]).map(|it| {
                format!("\n  {} {}: {}", text(&it["severity"]), text(&it["name"]), text(&it["reason"]))
            });
            self.laptop.log("problems.log", &String::from_iter(lines));
        }
        let current = database(&volumes);
        if !current.is_null() {
            // The age of a mirror is what an automatic failover is announced to cost. A move from a healthy machine costs nothing.
            let mirror = &last_seen["mirror"];
            if mirror["automaticFailover"] == true
                && mirror["host"] == current["host"]
                && (last_seen["transfer"].is_null()
                    || records.problems().any(|it| it["name"] == last_seen["host"]))
                && let Ok(taken_at) = text(&mirror["takenAt"]).parse()
            {
                records.announced_losses.push(Period(taken_at, now()));
            }
            last_seen.clone_from(current);
        }
        if volumes.is_null() {
            records.failing_since = None;
        }
        (records.status, records.volumes) = (status, volumes);
        let failing = records.failing_since.map_or(0, |since| now().millis_since(since));
        let silence = rules::silent_outage(failing, records.problems().count(), records.alerts.len());
        drop(records);
        self.report(silence);
    }

    fn receive(&self, mut stream: &TcpStream) -> anyhow::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        let mut reader = BufReader::new(stream);
        let head = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let length = head
            .filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse::<u64>().ok())
            .max();
        let message: Value = serde_json::from_reader(reader.take(length.unwrap_or(0)))?;
        self.laptop.log("alerts.log", text(&message["text"]));
        let alerts = &mut self.records().alerts;
        alerts.retain(|key, _| items(&message["resolved"]).all(|it| text(&it["key"]) != key));
        alerts.extend(
            items(&message["firing"])
                .filter(|it| is_current(it))
                .map(|it| (text(&it["key"]).to_owned(), it.clone())),
        );
        Ok(stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")?)
    }
}
