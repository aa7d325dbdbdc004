//! Replaces each `source` or `content` in the `files` and `sharedVolumes` of a document by the id of its content, and uploads that. The
//! id is a hash, so a plan needs no upload, and files that have not changed give the same definition.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use base::ids::{GroupId, TreeId, TreeKey};
use blobs::{IgnoredFiles, Scan, ScanMode};
use client::MasterClient;
use serde_json::{Map, Value, json};

use super::parts::parts_of;
use crate::changing::uploads;
use crate::host::text_file::shown_name;
use crate::output::terminal;

/// Number of ignored paths that a note names.
const IGNORED_SHOWN: usize = 5;

/// An entry of `files` or `sharedVolumes` that names a local path.
#[derive(Debug)]
pub(crate) struct LocalSource {
    /// The file or directory.
    pub path: PathBuf,
    /// The JSON pointer of the entry.
    pointer: String,
    /// The group that contains its app or job.
    group: GroupId,
}

/// Returns the local paths that the document in `file` names. They are relative to its directory.
pub(crate) fn sources_of(document: &Value, file: &str) -> Vec<LocalSource> {
    let directory = Path::new(file).parent().unwrap_or(Path::new(""));
    let entries = ["files", "sharedVolumes"].into_iter().flat_map(|list| entries_of(document, list));
    let source = |(pointer, group): (String, GroupId)| {
        let path = directory.join(document.pointer(&pointer)?["source"].as_str()?);
        Some(LocalSource { path, pointer, group })
    };
    entries.filter_map(source).collect()
}

/// Returns the JSON pointers of the entries in all lists of this name, each with the group that contains its app or job.
fn entries_of(document: &Value, list: &str) -> Vec<(String, GroupId)> {
    let mut found = Vec::new();
    for part in parts_of(document) {
        let list = format!("{}/{list}", part.pointer);
        let count = document.pointer(&list).and_then(Value::as_array).map_or(0, Vec::len);
        let group = part.owner.parent().unwrap_or_else(GroupId::root);
        found.extend((0..count).map(|n| (format!("{list}/{n}"), group.clone())));
    }
    found
}

/// The files that documents refer to, and that the cluster may not have yet.
#[derive(Debug, Default)]
pub struct LocalFiles {
    /// Many apps may name the same path, which is read once.
    scans: BTreeMap<PathBuf, Arc<Scan>>,
    /// Each tree with the path that it was read from.
    uploads: BTreeMap<TreeKey, (PathBuf, Arc<Scan>)>,
}

impl LocalFiles {
    /// Reads the sources of the document in `file`, and puts their ids in their place.
    pub async fn add(&mut self, document: &mut Value, file: &str) -> anyhow::Result<()> {
        for (pointer, group) in entries_of(document, "files") {
            let Some(entry) = document.pointer_mut(&pointer).and_then(Value::as_object_mut) else { continue };
            if entry.contains_key("content") {
                self.add_content(entry, group)
                    .await
                    .with_context(|| format!("{}: {pointer}", shown_name(file)))?;
            }
        }
        for LocalSource { path, pointer, group } in sources_of(document, file) {
            let Some(entry) = document.pointer_mut(&pointer).and_then(Value::as_object_mut) else { continue };
            let at = || format!("{}: {pointer}/source", shown_name(file));
            let is_empty = entry.remove("source").is_some_and(|source| source == "");
            ensure!(!is_empty, "{}: must not be empty", at());
            let scan = match self.scans.get(&path) {
                Some(scan) => scan.clone(),
                None => scan(&path, ScanMode::Plain).await.with_context(at)?,
            };
            let is_volume = pointer.contains("/sharedVolumes/");
            ensure!(!(scan.tree.is_file() && is_volume), "{}: must be a directory", at());
            let target = entry.get("target").and_then(Value::as_str).unwrap_or_default();
            let is_directory = target == "." || target.ends_with('/');
            ensure!(
                !(scan.tree.is_file() && is_directory),
                "{}: is a file, so `target` must include its name",
                at()
            );
            self.scans.insert(path.clone(), scan.clone());
            entry.insert("tree".to_owned(), json!(self.remember(group, path, scan)));
        }
        Ok(())
    }

    /// Replaces `content` and `mode` by the id of such a file.
    async fn add_content(&mut self, entry: &mut Map<String, Value>, group: GroupId) -> anyhow::Result<()> {
        ensure!(
            !entry.contains_key("source") && !entry.contains_key("tree"),
            "has `content`, so it takes no `source` or `tree`"
        );
        let (content, mode) = (entry.remove("content").unwrap_or_default(), entry.remove("mode"));
        let content = content.as_str().context("`content` must be a string")?;
        let mode = mode.map_or(Some(0o644), |mode| u32::from_str_radix(mode.as_str()?, 8).ok());
        let mode = mode.filter(|mode| (0o400..=0o777).contains(mode));
        let mode = mode.context(r#"`mode` must be an octal string from "0400" to "0777""#)?;
        // The directory is private, and the scan keeps the file open when that is removed.
        let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        let path = directory.path().join("content");
        let mut file = std::fs::File::create(&path)?;
        file.write_all(content.as_bytes())?;
        file.set_permissions(Permissions::from_mode(mode))?;
        let target = entry.get("target").and_then(Value::as_str).unwrap_or_default();
        ensure!(target != "." && !target.ends_with('/'), "is a file, so `target` must include its name");
        let tree = self.remember(group, target.into(), scan(&path, ScanMode::Plain).await?);
        entry.insert("tree".to_owned(), json!(tree));
        Ok(())
    }

    /// Lets a job start in a copy of a directory, without what git ignores.
    pub(crate) async fn add_workdir(&mut self, job: &mut Value, directory: &Path) -> anyhow::Result<()> {
        ensure!(directory.is_dir(), "--workdir: {} is not a directory", directory.display());
        let scan = scan(directory, ScanMode::WithoutIgnored).await?;
        note_ignored(&scan.ignored);
        self.add_to_job(job, directory, scan, json!({"target": "."}));
        Ok(())
    }

    /// Gives a job read-only files, which `mount` names as `PATH[:TARGET]`.
    pub async fn add_mount(&mut self, job: &mut Value, mount: &str) -> anyhow::Result<()> {
        let named = mount.rsplit_once(':').or_else(|| Some((mount, Path::new(mount).file_name()?.to_str()?)));
        let named = named.filter(|(source, target)| !source.is_empty() && !target.is_empty());
        let (source, target) = named.context("--mount: write PATH:TARGET, such as ./data:data")?;
        let scan = scan(Path::new(source), ScanMode::Plain).await.context("--mount")?;
        ensure!(
            !(scan.tree.is_file() && target.ends_with('/')),
            "--mount: the target of a file must include its name"
        );
        self.add_to_job(job, Path::new(source), scan, json!({"target": target, "readOnly": true}));
        Ok(())
    }

    fn add_to_job(&mut self, job: &mut Value, source: &Path, scan: Arc<Scan>, mut entry: Value) {
        let group = parts_of(job).pop().and_then(|part| part.owner.parent()).unwrap_or_else(GroupId::root);
        entry["tree"] = json!(self.remember(group, source.to_owned(), scan));
        let add = |files: &mut Value| match files {
            Value::Array(list) => list.push(entry.clone()),
            Value::Null => *files = json!([entry]),
            _ => {}
        };
        add(&mut job["run"]["files"]);
        // The list of a role takes the place of that of `run`.
        let roles = job.get_mut("roles").and_then(Value::as_array_mut).into_iter().flatten();
        roles.filter_map(|role| role.get_mut("files")).for_each(add);
    }

    fn remember(&mut self, group: GroupId, path: PathBuf, scan: Arc<Scan>) -> TreeId {
        let tree = scan.tree.id();
        self.uploads.insert(TreeKey { group, tree }, (path, scan));
        tree
    }

    /// Whether the documents name no local files.
    pub fn is_empty(&self) -> bool {
        self.uploads.is_empty()
    }

    /// Sends what the cluster lacks.
    pub async fn upload(self, master: &MasterClient) -> anyhow::Result<()> {
        for (key, (path, scan)) in self.uploads {
            uploads::upload(master, &key.group, scan, &path.display().to_string()).await?;
        }
        Ok(())
    }
}

fn note_ignored(ignored: &IgnoredFiles) {
    if let Some(failure) = &ignored.git_failure {
        terminal::print_error(&format!("note: --workdir goes by the ignore files alone: {failure}"));
    }
    let mut paths = Vec::from_iter(&ignored.paths);
    paths.sort_by_key(|path| path.iter().count());
    let names: Vec<_> = paths.iter().take(IGNORED_SHOWN).map(|path| path.to_string_lossy()).collect();
    let more = match paths.len() {
        0 => return,
        1..=IGNORED_SHOWN => String::new(),
        count => format!(" and {} more", count - IGNORED_SHOWN),
    };
    terminal::print_error(&format!(
        "note: --workdir leaves out what git ignores: {}{more}",
        names.join(", ")
    ));
}

async fn scan(path: &Path, mode: ScanMode<'static>) -> anyhow::Result<Arc<Scan>> {
    let root = path.to_owned();
    let scan = system::tasks::spawn_blocking(move || blobs::scan(&root, mode)).await??;
    scan.tree.check_storable().with_context(|| path.display().to_string())?;
    for skipped in &scan.skipped {
        let skipped = path.join(skipped);
        terminal::print_error(&format!(
            "note: skipped {}, which is a socket, a pipe or a device",
            skipped.display()
        ));
    }
    Ok(Arc::new(scan))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_source_becomes_an_id_that_changes_only_with_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("web.json").display().to_string();
        let read = async |content: &str, target: &str| {
            fs::write(directory.path().join("a.conf"), content).unwrap();
            let mut app =
                json!({"id": "/shop/web", "cmd": "true", "files": [{"source": "a.conf", "target": target}]});
            LocalFiles::default().add(&mut app, &file).await.map(|()| app)
        };
        let first = read("1", "b.conf").await.unwrap();
        assert!(first["files"][0].get("source").is_none() && first["files"][0]["tree"].is_string());
        assert_eq!(read("1", "b.conf").await.unwrap(), first);
        assert_ne!(read("2", "b.conf").await.unwrap(), first);
        let error = read("1", "conf/").await.unwrap_err().to_string();
        assert!(error.ends_with("/files/0/source: is a file, so `target` must include its name"), "{error}");

        let (mut read_back, mut files) = (first.clone(), LocalFiles::default());
        files.add(&mut read_back, &file).await.unwrap();
        assert!(read_back == first && files.uploads.is_empty());
    }

    #[tokio::test]
    async fn content_and_its_mode_become_a_file() {
        let tree = async |entry: Value| {
            let mut app = json!({"id": "/web", "cmd": "true", "files": [entry]});
            LocalFiles::default().add(&mut app, "web.json").await.map(|()| app["files"][0].take())
        };
        let first = tree(json!({"content": "1", "target": "a"})).await.unwrap();
        assert!(first.as_object().unwrap().len() == 2 && first["tree"].is_string(), "{first}");
        assert_eq!(tree(json!({"content": "1", "target": "a", "mode": "0644"})).await.unwrap(), first);
        assert_ne!(tree(json!({"content": "1", "target": "a", "mode": "0755"})).await.unwrap(), first);
        assert_ne!(tree(json!({"content": "2", "target": "a"})).await.unwrap(), first);
        for wrong in [
            json!({"content": 1}),
            json!({"content": "", "mode": 644}),
            json!({"content": "", "source": "a"}),
        ] {
            assert!(tree(wrong).await.is_err());
        }
    }
}
