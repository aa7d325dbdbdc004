//! Reads the definitions in a folder for `clusterctl apply`.
//!
//! A `.json` file has to hold definitions. Files of the other syntaxes often belong to other programs, such as a
//! `compose.yaml`, and are skipped with a note. In doubt a file counts as a definition: skipping a broken one would let
//! `--prune` remove its app.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use spec::reader::{self, SourceNode};

use super::deploy;
use crate::changing::definition::SourcedDefinition;
use crate::changing::uploads::files::sources_of;
use crate::host::text_file;
use crate::lookups::jobs::complete_job;
use crate::output::table::text;
use crate::output::terminal;

/// The syntaxes of definitions.
const EXTENSIONS: [&str; 5] = ["yaml", "yml", "json", "jsonc", "json5"];
/// Top-level keys of Compose and Kubernetes.
const FOREIGN_KEYS: [&str; 2] = ["services", "apiVersion"];
/// Keys that make a definition of a map with an `id`.
const KEYS_BESIDE_ID: [&str; 12] = [
    "args",
    "container",
    "containers",
    "cpus",
    "mem",
    "instances",
    "run",
    "schedules",
    "apps",
    "groups",
    "dependencies",
    "enforceRole",
];

/// Returns the files in a folder, at any depth, that may hold definitions.
fn paths_in(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let cannot_read = || format!("cannot read {}", folder.display());
    let entries = std::fs::read_dir(folder).with_context(cannot_read)?;
    let mut entries = entries.collect::<Result<Vec<_>, _>>().with_context(cannot_read)?;
    entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    entries.sort_by_key(std::fs::DirEntry::file_name);
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry.path();
        let extension = path.extension().unwrap_or_default();
        if entry.file_type()?.is_dir() {
            paths.extend(paths_in(&path)?);
        } else if EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)) {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Returns the sources that a file names in `files`. A directory around the file itself does not count, since other definitions
/// are there too. Errors are reported when the file is read as a definition.
fn shipped_by(path: &Path) -> Vec<PathBuf> {
    let file = path.display().to_string();
    let text = text_file::read(&file).ok().filter(|text| text.contains("files"));
    let document = text.and_then(|text| reader::to_json(&reader::parse(&text, &file).ok()?).ok());
    let (Some(document), Ok(own)) = (document, path.canonicalize()) else { return Vec::new() };
    let sources =
        sources_of(&document, &file).into_iter().filter_map(|source| source.path.canonicalize().ok());
    sources.filter(|source| !own.starts_with(source)).collect()
}

/// What the files of a folder contain.
#[derive(Debug, Default)]
pub(crate) struct FolderContent {
    /// Number of files that were not skipped.
    pub files: usize,
    /// Apps, pods and groups.
    pub definitions: Vec<SourcedDefinition>,
    /// Jobs, each after those that it depends on.
    pub jobs: Vec<SourcedDefinition>,
    /// What is wrong with the files that cannot be read.
    pub errors: Vec<String>,
    /// The skipped files that are not known to be of another program, each with its text.
    pub doubtful: Vec<(String, String)>,
}

impl FolderContent {
    /// Reads a folder and the folders in it, in the order of their names. Names that begin with a dot are left out, and so is what
    /// a definition names in `files`.
    pub fn read(folder: &Path) -> anyhow::Result<Self> {
        let (mut content, paths) = (Self::default(), paths_in(folder)?);
        let shipped: Vec<PathBuf> = paths.iter().flat_map(|path| shipped_by(path)).collect();
        let is_shipped = |path: &Path| {
            !shipped.is_empty()
                && path.canonicalize().is_ok_and(|path| shipped.iter().any(|source| path.starts_with(source)))
        };
        content.add_paths(paths.iter().filter(|path| !is_shipped(path)));
        content.sort_jobs();
        Ok(content)
    }

    fn add_paths<'p>(&mut self, paths: impl Iterator<Item = &'p PathBuf>) {
        for path in paths {
            let (file, extension) = (path.display().to_string(), path.extension().unwrap_or_default());
            let added = if extension == "json" {
                SourcedDefinition::read(&file).and_then(|definition| self.add(&definition))
            } else {
                self.add_or_skip(&file)
            };
            self.errors.extend(added.err().map(|error| format!("{error:#}")));
        }
    }

    fn add_or_skip(&mut self, file: &str) -> anyhow::Result<()> {
        let (parsed, text) = match text_file::read(file) {
            Ok(text) => (reader::parse(&text, file), text),
            // Other programs may use another encoding.
            Err(error) => {
                (Err(error.downcast()?), String::from_utf8_lossy(&std::fs::read(file)?).into_owned())
            }
        };
        match parsed {
            Ok(source) if source.parts().iter().any(is_definition) => {
                self.add(&SourcedDefinition::new(source, file)?)
            }
            Err(error) if resembles_definition(&text) => Err(anyhow!("{file}: {error}")),
            Ok(_) if names_app(&text) => {
                Err(anyhow!("{file}: it has the id of an app, but not as a top-level `id: /NAME`"))
            }
            other => {
                if !is_foreign(&text) {
                    self.doubtful.push((file.to_owned(), text));
                }
                let reason = other.err().map(|error| format!(" ({error})")).unwrap_or_default();
                terminal::print_error(&format!(
                    "note: skipped {file}, which is not an app, a group or a job{reason}"
                ));
                Ok(())
            }
        }
    }

    fn add(&mut self, file: &SourcedDefinition) -> anyhow::Result<()> {
        self.files += 1;
        // In a list, an id alone is an empty group.
        if !file.json.is_array() && !crate::lookups::jobs::is_job(&file.json) {
            deploy::check_kind(&file.json, &file.file)?;
        }
        for mut part in file.parts() {
            if !part.json["id"].is_string() {
                bail!(
                    "{}: every app, group and job needs an `id`, a string such as \"web\"",
                    part.beginning()
                );
            }
            if crate::lookups::jobs::is_job(&part.json) {
                part.json = complete_job(part.json, &part.file)?;
                self.jobs.push(part);
            } else {
                self.definitions.push(part);
            }
        }
        Ok(())
    }

    /// The masters reject a job whose dependencies do not exist yet. Jobs in a cycle come last, and are rejected for that.
    fn sort_jobs(&mut self) {
        let mut waiting: BTreeMap<String, SourcedDefinition> = BTreeMap::new();
        for job in std::mem::take(&mut self.jobs) {
            let (id, place) = (text(job.json["id"].as_str()), job.beginning());
            if let Some(other) = waiting.insert(id.clone(), job) {
                self.errors.push(format!("{place}: the job {id} is also defined in {}", other.beginning()));
            }
        }
        loop {
            let is_ready = |job: &SourcedDefinition| {
                let mut dependencies = job.json["dependencies"].as_array().into_iter().flatten();
                dependencies.all(|on| !waiting.contains_key(&text(on["id"].as_str())))
            };
            let ready: Vec<String> =
                waiting.iter().filter(|(_, job)| is_ready(job)).map(|(id, _)| id.clone()).collect();
            if ready.is_empty() {
                return self.jobs.extend(waiting.into_values());
            }
            self.jobs.extend(ready.iter().filter_map(|id| waiting.remove(id)));
        }
    }
}

fn is_definition(node: &SourceNode) -> bool {
    let has = |key: &&str| node.get(key).is_some();
    let has_inside = |outer: &str, key: &str| node.get(outer).and_then(|outer| outer.get(key)).is_some();
    let has_id = node
        .get("id")
        .and_then(SourceNode::text)
        .is_some_and(|id| id.starts_with('/') || KEYS_BESIDE_ID.iter().any(has));
    let runs = has(&"cmd")
        || has_inside("container", "docker")
        || has_inside("run", "cmd")
        || has_inside("run", "docker");
    has_id || runs && !FOREIGN_KEYS.iter().any(has)
}

fn is_key(word: &str, keys: &[&str]) -> bool {
    word.split_once(':').is_some_and(|(key, _)| keys.contains(&key.trim_matches(['"', '\'', '{', '['])))
}

fn is_foreign(text: &str) -> bool {
    text.lines().any(|line| is_key(line, &FOREIGN_KEYS))
}

/// Tells a broken definition from a template of Helm, for example, which cannot be parsed either.
fn resembles_definition(text: &str) -> bool {
    text.split([' ', '\t', '\n', ',']).any(|word| is_key(word, &["id", "cmd"])) && !is_foreign(text)
}

/// Whether a line gives an absolute id, at whatever depth.
fn names_app(text: &str) -> bool {
    let mut values = text.lines().filter_map(|line| line.trim_start_matches([' ', '-']).strip_prefix("id:"));
    values.any(|value| value.trim_start_matches([' ', '"', '\'']).starts_with('/')) && !is_foreign(text)
}

/// Whether a text has the name of an app as a word.
pub(crate) fn mentions(text: &str, app: &str) -> bool {
    let name = app.rsplit('/').next();
    text.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '.')).any(|word| Some(word) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> FolderContent {
        let dir = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        FolderContent::read(dir.path()).unwrap()
    }

    #[test]
    fn definitions_are_read_in_order_and_files_of_other_programs_are_skipped() {
        let content = read(&[
            ("z.json", r#"{"id": "/z", "cmd": "x"}"#),
            (
                "shop/a.yml",
                "id: /shop/a\ncmd: x\n---\nid: /shop/b\ncmd: x\n---\nid: import\nrun: {cmd: date}\n",
            ),
            ("shop/group.jsonc", "// Order.\n{\"id\": \"/shop\", \"dependencies\": [\"/z\"],}"),
            (".git/hidden.json", "{}"),
            (".z.json", "of an editor"),
            ("none.json", "[]\n"),
            ("a.json", r#"{"id": "export", "dependencies": [{"id": "import"}], "run": {"cmd": "date"}}"#),
            ("README.md", "no JSON"),
            ("compose.yaml", "services:\n  web:\n    image: nginx\n    ports: !reset []\n"),
            ("alerts.yml", "groups:\n  - name: a\n"),
            ("chart/service.yaml", "apiVersion: v1\nid: {{ .Values.id }}\n{{- end }}\n"),
            ("data.yaml", "- id: 1\n  title: a\n"),
            ("empty.yaml", ""),
        ]);
        let ids = |all: &[SourcedDefinition]| {
            all.iter().map(|one| text(one.json["id"].as_str())).collect::<Vec<_>>()
        };
        assert_eq!(content.errors, [""; 0]);
        assert_eq!(ids(&content.definitions), ["/shop/a", "/shop/b", "/shop", "/z"]);
        assert_eq!(ids(&content.jobs), ["import", "export"]);
        assert_eq!(content.files, 5);
    }

    #[test]
    fn a_misshapen_definition_is_an_error_or_keeps_its_app_from_being_pruned() {
        for text in ["apps:\n- id: /t/web\n  cmd: x\n", "id:/t/web\ncmd:x\n", "app:\n  id: \"/t/web\"\n"] {
            assert_eq!(read(&[("web.yaml", text)]).errors.len(), 1, "{text}");
        }
        let content =
            read(&[("a.yaml", "name: web\nimage: box\n"), ("compose.yaml", "services:\n  web: {}\n")]);
        let [(_, text)] = &content.doubtful[..] else { panic!("{:?}", content.doubtful) };
        assert!(mentions(text, "/t/web") && !mentions(text, "/t/we"));
    }

    #[test]
    fn each_broken_definition_is_an_error_with_its_file() {
        let job = "id: report\nrun: {cmd: date}\n";
        let content = read(&[
            ("a.json", "{"),
            ("b.json", r#"{"name": "shop", "version": "1.0.0"}"#),
            ("c.yaml", "id: web\ncmd: a: b\n"),
            ("d.yaml", "name: web\ncmd: serve\n"),
            ("e.yaml", job),
            ("f.yaml", job),
        ]);
        let expected = [
            "a.json: line 1: this is not JSON",
            "b.json: every app and group needs an `id`",
            "c.yaml: line 2: this is not YAML",
            "d.yaml: every app",
            "f.yaml: line 1: the job report is also defined in ",
        ];
        assert_eq!(content.errors.len(), expected.len(), "{:?}", content.errors);
        for (error, expected) in content.errors.iter().zip(expected) {
            assert!(error.contains(expected), "{error}");
        }
    }
}
