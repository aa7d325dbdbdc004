//! Word vectors with a parameter server: the model must be that of a single process.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use harness::cargo::{self, Profile};
use serde_json::{Value, json};

use super::client::{ClusterClient, TaskPlace};
use super::cluster::{Disruption, ExampleCluster};
use super::{document, output_of, set_env};

/// Number of workers in the documents.
pub const WORKERS: usize = 4;

/// A text to learn from, and the model that a single process has learned.
pub struct Lesson {
    /// The folder with the text.
    pub dir: PathBuf,
    /// The description of the model.
    pub model: String,
}

/// Returns the program, which has no other files.
pub fn program() -> PathBuf {
    cargo::programs_dir(Profile::Dev).join("word2vec")
}

impl Lesson {
    /// Writes the text to `dir`, and learns from it.
    pub fn prepare(dir: &Path) -> anyhow::Result<Self> {
        let file = dir.join("text8");
        std::fs::write(&file, output_of(Command::new(program()).arg("corpus"))?)?;
        let model = output_of(Command::new(program()).arg("train").arg(file))?;
        Ok(Self { dir: dir.to_owned(), model })
    }
}

/// Runs the members as processes.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let lesson = Lesson::prepare(&cargo::scratch_dir("word2vec")?)?;
    let mut job = document("word2vec/job.json")?;
    if let Some(run) = job["run"].as_object_mut() {
        run.remove("docker");
        run.insert("cmd".to_owned(), json!(format!("exec {}", program().display())));
    }
    set_env(&mut job, "SW2V_DATA", lesson.dir.join("text8"));
    train(&cluster.client, job, &lesson, disruption, |worker| cluster.disrupt(disruption, worker))
}

/// Runs a training, in the middle of which `disrupt` does something to a worker, and compares the models of all workers.
pub fn train(
    client: &ClusterClient,
    mut job: Value,
    lesson: &Lesson,
    disruption: Disruption,
    disrupt: impl FnOnce(&TaskPlace) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    set_env(&mut job, "PAUSE", "0.03");
    let run = client.start_run(&job)?;
    disrupt(&run.wait_for_output("worker-1", "step 40 of")?)?;
    run.wait_for_success(disruption)?;
    for worker in 0..WORKERS {
        let printed = run.result(&format!("worker-{worker}"))?;
        ensure!(printed.ends_with(&lesson.model), "expected:\n{}\nprinted:\n{printed}", lesson.model);
    }
    run.remove()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_apps_are_valid_and_use_the_image_of_the_example() {
        for name in ["sw2vscheduler", "sw2vserver", "sw2vworker"] {
            let app = document(&format!("word2vec/{name}.json")).unwrap();
            assert_eq!(app["container"]["docker"]["image"], "gantry/word2vec");
            spec::app::create(&app, &spec::validation::features::Features::default()).unwrap();
        }
    }
}
