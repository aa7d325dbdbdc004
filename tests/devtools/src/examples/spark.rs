//! Spark with a worker that is killed while it reads a text: the word counts must be those that this module finds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::ensure;
use harness::packages;
use harness::python::{self, PythonEnv};
use serde_json::{Value, json};

use super::cluster::{Disruption, ExampleCluster};
use super::{document, folder, set_env};

/// What all roles need, beside Java.
const SPARK: PythonEnv = PythonEnv { name: "spark", packages: &["pyspark==4.0.5"], probe: "import pyspark" };
/// What stands between the worker and the text in a line of progress.
const HAS_READ: &str = " has read ";

/// Installs Java and Spark.
pub fn install() -> anyhow::Result<()> {
    packages::ensure_programs(&[("java", "openjdk-17-jre-headless")])?;
    python::interpreter_of(&SPARK).map(drop)
}

/// Stores the secret and runs the job.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let (client, texts) = (&cluster.client, folder("search-engine").join("corpus"));
    let mut job = document("spark/job.json")?;
    let secret = format!("{:032x}", fastrand::u128(..));
    if client.0.len() == 1 {
        client.request("POST", "/v1/ca", &Value::Null)?;
        client.request("PUT", "/v1/secrets/spark/SECRET", &json!(secret))?;
    } else {
        // These masters have no TLS and so share no keys: the next leader could not decrypt a secret.
        job["run"]["secrets"] = json!({});
        set_env(&mut job, "SECRET", secret);
    }
    set_env(&mut job, "PYTHON", SPARK.interpreter());
    set_env(&mut job, "EXAMPLE", folder("spark"));
    set_env(&mut job, "TEXTS", &texts);
    set_env(&mut job, "PAUSE", "3");
    // Java's optimizing compiler would take CPU time from the other examples.
    set_env(&mut job, "JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1");
    let run = client.start_run(&job)?;

    let worker = run.wait_for_output("worker-1", "Successfully registered")?;
    let log = client.output(&run.wait_for_output("master-0", "Registering worker")?)?;
    ensure!(
        log.contains("authentication enabled") && !log.contains("REST server"),
        "the master is open:\n{log}"
    );
    run.wait_for_output("driver-0", "worker-1 has read")?;
    cluster.disrupt(disruption, &worker)?;
    run.wait_for_success(disruption)?;

    let (printed, expected) = (run.result("driver-0")?, count_words(&texts)?);
    let counts: Vec<&str> = printed.lines().filter(|line| !line.contains(HAS_READ)).collect();
    ensure!(counts == expected, "expected:\n{}\nprinted:\n{printed}", expected.join("\n"));
    // A lost machine may also have had the master or the driver, and then everything has started over.
    if disruption == Disruption::Task {
        ensure!(has_interrupted_text(&printed), "the kill has hit no running work:\n{printed}");
    }
    run.remove()
}

/// Returns the counts as the driver must print them.
fn count_words(texts: &Path) -> anyhow::Result<Vec<String>> {
    let mut counts = BTreeMap::<String, usize>::new();
    for file in std::fs::read_dir(texts)? {
        let text = std::fs::read_to_string(file?.path())?;
        for word in text.split(|letter: char| !letter.is_ascii_alphabetic()).filter(|word| !word.is_empty()) {
            *counts.entry(word.to_ascii_lowercase()).or_default() += 1;
        }
    }
    let mut sorted: Vec<_> = counts.into_iter().collect();
    sorted.sort_by_key(|(_, count)| Reverse(*count));
    Ok(sorted.iter().map(|(word, count)| format!("{count} {word}")).collect())
}

/// Returns whether the first attempt at some text has never finished.
fn has_interrupted_text(printed: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut reads = printed.lines().filter_map(|line| line.split_once(HAS_READ)?.1.split_once(", attempt "));
    reads.any(|(text, attempt)| seen.insert(text) && attempt != "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeating_finished_work_is_no_interruption() {
        assert!(!has_interrupted_text("worker-1 has read a, attempt 1\nworker-0 has read a, attempt 2"));
        assert!(has_interrupted_text("worker-1 has read a, attempt 1\nworker-0 has read b, attempt 2"));
    }
}
