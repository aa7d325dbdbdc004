//! Runs app documents on a real agent: those of `conformance/apps`, or all of a folder with
//! `cargo xtask test documents --from DIR`. Images, commands and files that only the authors of a document have are
//! replaced, and sizes are lowered. Each app must run, or its status must say why it does not. Documents with errors must be
//! refused with the errors that the folder's index names.
//!
//! The test runs in namespaces of its own with a Docker Engine of its own, so that apps get the host ports and networks
//! that they ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow, ensure};
use devtools::suites::DOCUMENTS_FOLDER;
use gantry_tests::{TestImage, in_namespace, start_engine};
use harness::cargo::run_command;
use harness::{ProcessCluster, RestClient, programs_dir, wait_until};
use serde_json::{Value, json};

/// Number of apps that run at the same time.
const AT_ONCE: usize = 8;
/// The master's options, those of DC/OS.
const MASTER_ARGS: [&str; 4] =
    ["--mesos-role", "slave_public", "--enable-features", "external_volumes,gpu_resources,secrets"];
/// The agent's options. Documents may ask for all ports by number that neither the master nor the system takes.
const AGENT_ARGS: [&str; 7] = [
    "--no-resolver",
    "--attributes",
    "rack_id:rack-1",
    "--disk",
    "100000",
    "--fixed-ports",
    "1-19999,30000-32767",
];

/// A document, and what its app has to do.
struct DocumentCase {
    file: String,
    /// The document as it is in the file. The master judges it, since an error can be in a part that is replaced.
    original: Value,
    /// The app, with everything replaced that only its author has.
    app: Value,
    expected: Expected,
}

/// What an app has to do.
enum Expected {
    Run,
    /// Wait or fail with a reason that contains this text.
    Say(String),
    /// Run, or say why not. The document may only have errors if the folder has no index.
    RunOrSay {
        may_be_refused: bool,
    },
    /// Be refused with an error at this path that contains this text.
    Refuse {
        path: String,
        message: String,
    },
}

impl Expected {
    /// Returns `runs` or the reason why the app does not run; `None` if its status is not the expected one yet.
    fn outcome(&self, status: &Value) -> Option<String> {
        let runs = (status["tasksRunning"].as_u64() > Some(0)).then(|| "runs".to_owned());
        match self {
            Self::Run => runs,
            Self::Say(text) => {
                let reasons = format!("{}{}", status["waits"], status["failures"]);
                reasons.contains(text).then(|| text.clone())
            }
            Self::RunOrSay { .. } => runs.or_else(|| reason(status)),
            Self::Refuse { .. } => None,
        }
    }

    /// Returns whether the master may refuse the document with this answer.
    fn allows_refusal(&self, answer: &Value) -> bool {
        match self {
            Self::Run | Self::Say(_) => false,
            Self::RunOrSay { may_be_refused } => *may_be_refused,
            Self::Refuse { path, message } => {
                let details = answer["details"].as_array().into_iter().flatten();
                details.filter(|detail| detail["path"] == path.as_str()).any(|detail| {
                    let mut errors = detail["errors"].as_array().into_iter().flatten();
                    errors.any(|error| error.as_str().is_some_and(|error| error.contains(message)))
                })
            }
        }
    }
}

/// Returns why an app does not run: a wait that does not end by itself, or the last failure.
fn reason(status: &Value) -> Option<String> {
    let waits = status["waits"].as_array()?.iter().filter(|wait| wait["needsPerson"] == true);
    let mut causes = waits.chain(status["failures"].as_array()?);
    causes.next()?["reason"].as_str().map(str::to_owned)
}

/// The folder of our own documents.
fn own_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("conformance/apps")
}

/// Returns the documents of a folder with what its index expects of them.
fn files(folder: &Path) -> anyhow::Result<BTreeMap<String, Expected>> {
    let (index, mut files) = (folder.join("index.jsonl"), BTreeMap::new());
    let has_index = index.exists();
    for entry in std::fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".json") {
            files.insert(name, Expected::RunOrSay { may_be_refused: !has_index });
        }
    }
    let lines = if has_index { std::fs::read_to_string(index)? } else { String::new() };
    for line in lines.lines() {
        let case: Value = serde_json::from_str(line)?;
        let field = |name: &str| case[name].as_str().map(str::to_owned);
        let expected = match field("says") {
            Some(text) => Expected::Say(text),
            None if case["expect"] == "valid" => Expected::Run,
            None => Expected::Refuse {
                path: field("expect_path").context("expect_path")?,
                message: field("expect_message").context("expect_message")?,
            },
        };
        let file = field("file").context("file")?;
        ensure!(files.insert(file, expected).is_some(), "no such document: {line}");
    }
    Ok(files)
}

/// What takes the place of things that only the authors of the documents have.
struct Replacements {
    image: String,
    program: PathBuf,
    /// Directory for volumes and fetched files.
    dir: PathBuf,
}

impl Replacements {
    fn documents(&self, folder: &Path) -> anyhow::Result<Vec<DocumentCase>> {
        let mut documents = Vec::new();
        for (number, (file, expected)) in files(folder)?.into_iter().enumerate() {
            let text = std::fs::read(folder.join(&file))?;
            let original: Value = serde_json::from_slice(&text).with_context(|| file.clone())?;
            let app = self.replace(number, original.clone()).with_context(|| file.clone())?;
            documents.push(DocumentCase { file, original, app, expected });
        }
        ensure!(!documents.is_empty(), "{} has no documents (*.json)", folder.display());
        Ok(documents)
    }

    /// Replaces parts of a document. Parts of a wrong type stay as they are, so that the master refuses them.
    fn replace(&self, number: usize, mut app: Value) -> anyhow::Result<Value> {
        // Several documents may have the same id.
        let id = app["id"].as_str().map(|id| format!("/d{number}/{}", id.trim_start_matches('/')));
        let has_image = app.pointer("/container/docker/image").is_some();
        if has_image {
            app["container"]["docker"]["image"] = json!(self.image);
            app["container"]["docker"]["forcePullImage"] = json!(false);
            // The machine may be a container itself, which cannot give all rights.
            app["container"]["docker"]["privileged"] = json!(false);
        }
        let paths = items(&mut app, "/container/volumes").filter_map(|volume| volume.get_mut("hostPath"));
        // Relative paths are in the sandbox, and lead to persistent volumes.
        for path in paths.filter(|path| path.as_str().is_some_and(|path| path.starts_with('/'))) {
            *path = json!(self.dir);
        }
        for uri in items(&mut app, "/uris") {
            self.replace_file(uri)?;
        }
        for uri in items(&mut app, "/fetch").filter_map(|artifact| artifact.get_mut("uri")) {
            self.replace_file(uri)?;
        }
        let command = format!("exec {} serve", self.program.display());
        let replaced = json!({
            "id": id,
            "cmd": if has_image { Value::Null } else { json!(command) },
            "args": if has_image { json!(["serve"]) } else { Value::Null },
            "cpus": 0.01, "mem": 32, "disk": 0, "instances": 1,
            "taskKillDelaySeconds": 0, "taskKillGracePeriodSeconds": 1,
        });
        if let Some(fields) = app.as_object_mut() {
            let replaced = replaced.as_object().into_iter().flatten();
            fields.extend(replaced.map(|(name, value)| (name.clone(), value.clone())));
        }
        Ok(app)
    }

    /// Replaces a URI by the URI of a local file with the same name, and so of the same format. Archives of rare formats get the
    /// name of a usual one.
    fn replace_file(&self, uri: &mut Value) -> anyhow::Result<()> {
        const RARE_ARCHIVES: [&str; 6] = [".tar", ".tar.bz2", ".tbz2", ".tar.xz", ".txz", ".gz"];
        let path = uri.as_str().and_then(|uri| uri.split(['?', '#']).next());
        let name = path.and_then(|path| path.rsplit('/').next()).filter(|name| !name.is_empty());
        let Some(name) = name else { return Ok(()) };
        let (content, ending) = if name.ends_with(".zip") {
            ("archive.zip", "")
        } else if name.ends_with(".tar.gz") || name.ends_with(".tgz") {
            ("archive.tar.gz", "")
        } else if RARE_ARCHIVES.iter().any(|ending| name.ends_with(ending)) {
            ("archive.tar.gz", ".tar.gz")
        } else {
            ("plain", "")
        };
        let file = self.dir.join(format!("{name}{ending}"));
        std::fs::copy(own_folder().join("files").join(content), &file)?;
        *uri = json!(format!("file://{}", file.display()));
        Ok(())
    }
}

/// Returns the elements of a list, if the document has it.
fn items<'a>(document: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> {
    document.pointer_mut(path).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Returns the names of the container networks that the apps ask for.
fn networks(documents: &[DocumentCase]) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for DocumentCase { app, .. } in documents {
        let listed = app["networks"].as_array().into_iter().flatten().map(|network| &network["name"]);
        names.extend(listed.chain([&app["ipAddress"]["networkName"]]).filter_map(Value::as_str));
    }
    names
}

/// Whether an app accepts only agents with a role.
fn needs_role(app: &Value) -> bool {
    app["acceptedResourceRoles"].as_array().is_some_and(|roles| !roles.contains(&json!("*")))
}

/// Runs documents on a cluster with one agent of this role. Returns the outcome of each file. An unexpected one is an
/// error with the status of the app.
fn run(documents: &[DocumentCase], role: &str) -> anyhow::Result<BTreeMap<String, anyhow::Result<String>>> {
    let mut cluster = ProcessCluster::new()?;
    cluster.master_args = MASTER_ARGS.map(str::to_owned).into();
    cluster.agent_args = AGENT_ARGS.map(str::to_owned).to_vec();
    let _master = cluster.master()?;
    let _agent = cluster.agent_with("agent-1", "auto", &["--role", role])?;
    cluster.wait_for_agents(1)?;
    let mut outcomes = BTreeMap::new();
    for documents in documents.chunks(AT_ONCE) {
        let mut open = Vec::new();
        for document in documents {
            let (status, answer) =
                match cluster.call("POST", "/v1/plan?partialUpdate=false", &document.original)? {
                    (status, _) if status < 300 => cluster.call("POST", "/v2/apps", &document.app)?,
                    refused => refused,
                };
            let outcome = if status >= 300 {
                let refusal = format!("refused: {answer}");
                if document.expected.allows_refusal(&answer) { Ok(refusal) } else { Err(anyhow!(refusal)) }
            } else if matches!(document.expected, Expected::Refuse { .. }) {
                Err(anyhow!("not refused"))
            } else {
                open.push(document);
                continue;
            };
            outcomes.insert(document.file.clone(), outcome);
        }
        // Apps that are done are removed at once, since others may wait for their ports. Those that are left in the end
        // have not done what is expected.
        let _ = wait_until("the apps to run or to say why they do not", || {
            open.retain(|document| match remove_when_done(&cluster, document) {
                Ok(outcome) => {
                    outcomes.insert(document.file.clone(), Ok(outcome));
                    false
                }
                Err(_) => true,
            });
            ensure!(open.is_empty(), "{} do not", open.len());
            Ok(())
        });
        for document in open {
            outcomes.insert(document.file.clone(), remove_when_done(&cluster, document));
        }
        cluster.remove_all()?;
    }
    Ok(outcomes)
}

/// Removes an app that does what is expected, and returns its outcome. Otherwise the error is its status.
fn remove_when_done(cluster: &ProcessCluster, document: &DocumentCase) -> anyhow::Result<String> {
    let id = document.app["id"].as_str().context("an id")?;
    let status = cluster.get(&format!("/v1/status{id}"))?;
    let outcome = document.expected.outcome(&status).with_context(|| status.to_string())?;
    cluster.request_ok("DELETE", &format!("/v2/apps{id}?force=true"), &Value::Null)?;
    Ok(outcome)
}

#[test]
fn apps_of_documents_run_or_say_why_they_do_not() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let folder = std::env::var_os(DOCUMENTS_FOLDER).map_or_else(own_folder, PathBuf::from);
        let _engine = start_engine(scratch)?;
        let (image, dir) = (TestImage::new("actor", "documents")?, scratch.join("files"));
        std::fs::create_dir(&dir)?;
        let replacements =
            Replacements { image: image.0.clone(), program: programs_dir()?.join("actor"), dir };
        let documents = replacements.documents(&folder)?;
        for network in networks(&documents) {
            // Docker refuses some names. Their apps say so.
            let _ = run_command(Command::new("docker").args(["network", "create", network]));
        }
        let (public, private): (Vec<_>, Vec<_>) =
            documents.into_iter().partition(|document| needs_role(&document.app));
        let mut outcomes = run(&private, "*")?;
        outcomes.extend(run(&public, "slave_public")?);
        let width = outcomes.keys().map(String::len).max().unwrap_or(0);
        for (file, outcome) in &outcomes {
            match outcome {
                Ok(outcome) => println!("{file:width$}  {outcome}"),
                Err(error) => println!("{file:width$}  FAILED: {error:#}"),
            }
        }
        let failed = outcomes.values().filter(|outcome| outcome.is_err()).count();
        ensure!(failed == 0, "{failed} of {} apps do not do what is expected", outcomes.len());
        Ok(())
    })
}
