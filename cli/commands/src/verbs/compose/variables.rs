//! `compose env`, and how the cluster's variables get into a project.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use anyhow::{Context, ensure};
use api::{VariableChanges, VariableList};
use client::{MasterClient, Method};
use compose::Options;
use compose::translate::group_id;
use serde_json::json;

use super::local;
use crate::args::{EnvVerb, Output};
use crate::output::table::{print_done, print_json};
use crate::output::terminal;

/// They choose the project, so they are needed before the cluster can be asked.
const SELECTING: [&str; 4] =
    ["COMPOSE_PROJECT_NAME", "COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR", "COMPOSE_ENV_FILES"];

/// A shorter value, such as `true` or `5432`, is in other variables by chance.
const TELLING_BYTES_MIN: usize = 5;

fn path_of(options: &Options) -> anyhow::Result<(String, String)> {
    let group = group_id(&compose::project_name(options)?);
    Ok((format!("/v1/variables{group}"), group))
}

/// Returns the options with the project's variables.
pub async fn added_to(master: &MasterClient, options: &Options) -> anyhow::Result<Options> {
    let (path, group) = path_of(options)?;
    let stored = master.get_optional::<VariableList>(&path).await?.unwrap_or_default().variables;
    if !stored.is_empty() {
        super::notes::note(&format!("using the variables that the cluster has for {group}"));
    }
    Ok(Options { stored, ..options.clone() })
}

pub async fn run(
    master: &MasterClient,
    output: Output,
    options: &Options,
    verb: EnvVerb,
) -> anyhow::Result<()> {
    let (path, group) = path_of(options)?;

    let stored = master.get_optional::<VariableList>(&path).await?.unwrap_or_default().variables;
    let mut changes = VariableChanges::default();
    match verb {
        EnvVerb::List { values } => {
            return list(output, master.get(&path).await?, values, &group);
        }
        EnvVerb::Unset { names } => changes.unset = names,
        EnvVerb::Set { variables } => {
            for text in &variables {
                let (name, value) =
                    text.split_once('=').map_or((&**text, None), |(name, value)| (name, Some(value)));
                let (file, own) = name.rsplit_once(':').unwrap_or((".env", name));
                ensure!(
                    !SELECTING.contains(&own),
                    "{own} chooses the project, so the cluster cannot keep it"
                );
                let value = value.or(options.environment.get(own).map(String::as_str));
                let value = value.context("write NAME=VALUE, or the name of a variable of the shell")?;
                changes.set.insert(key(Path::new(file), own), value.to_owned());
            }
        }
        EnvVerb::Import { file, target } => {
            let read = compose::env_file(&Options { stored: stored.clone(), ..options.clone() }, &file)?;
            read.warnings.iter().for_each(|warning| local::warn(warning));
            let target = target.or(read.of_services).unwrap_or_else(|| ".env".into());
            let kept = read.variables.into_iter().filter(|(name, _)| !SELECTING.contains(&name.as_str()));
            // A line of `env list --values` names its file itself.
            let key_of = |name: String| if name.contains(':') { name } else { key(&target, &name) };
            changes.set = kept.map(|(name, value)| (key_of(name), value)).collect();
            ensure!(!changes.set.is_empty(), "{} has no variables", file.display());
        }
    }
    match master.execute(Method::PATCH, &path, Some(&json!(changes))).await {
        Err(error) if changes.unset.is_empty() => return Err(error.into()),
        done => done?,
    }
    stale_copies(&stored, &changes.set).iter().for_each(|warning| local::warn(warning));
    let names = Vec::from_iter(changes.set.keys().chain(&changes.unset).map(String::as_str)).join(", ");
    let what = if changes.set.is_empty() { "removed from" } else { "set for" };
    print_done(output, &format!("{what} {group}: {names}. The next `up` deploys that"))
}

/// Names the variables that still contain the old value of a changed one. References are resolved when a file is imported.
fn stale_copies(before: &BTreeMap<String, String>, set: &BTreeMap<String, String>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (changed, new) in set {
        let Some(old) = before.get(changed).filter(|old| *old != new && old.len() >= TELLING_BYTES_MIN)
        else {
            continue;
        };
        let stale = before.iter().filter(|(name, value)| !set.contains_key(*name) && value.contains(old));
        let names = Vec::from_iter(stale.map(|(name, _)| name.as_str()));
        if !names.is_empty() {
            warnings.push(format!(
                "the old value of {changed} is still in {}. If that was a reference, set it too, or import its file again",
                names.join(", ")
            ));
        }
    }
    warnings
}

fn key(file: &Path, name: &str) -> String {
    let file = std::path::PathBuf::from_iter(file.components().filter(|part| *part != Component::CurDir));
    if file == Path::new(".env") { name.to_owned() } else { format!("{}:{name}", file.display()) }
}

fn list(output: Output, list: VariableList, shows_values: bool, group: &str) -> anyhow::Result<()> {
    let shown = list.variables.into_iter().map(|(name, value)| (name, Some(value).filter(|_| shows_values)));
    let shown = shown.collect::<BTreeMap<_, _>>();
    if output == Output::Json {
        return print_json(&json!({"variables": shown}));
    }
    if shown.is_empty() {
        terminal::print_error(&format!(
            "{group} has no variables; `clusterctl compose env import .env` stores those of a file"
        ));
    }
    for (name, value) in shown {
        // As an env file has it.
        let quoted = |value: String| format!("={}", json!(value)).replace('$', "\\$");
        terminal::print(&format!("{name}{}", value.map(quoted).unwrap_or_default()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_change_names_the_variables_that_keep_the_old_value() {
        let before =
            variables(&[("PASSWORD", "first"), ("URL", "db://a:first@db"), ("A", "true"), ("B", "true")]);
        let [warning] = &stale_copies(&before, &variables(&[("PASSWORD", "second"), ("A", "false")]))[..]
        else {
            panic!()
        };
        assert!(warning.contains("PASSWORD is still in URL.") && !warning.contains("first"), "{warning}");
        assert!(
            stale_copies(&before, &variables(&[("PASSWORD", "second"), ("URL", "db://a:second@db")]))
                .is_empty()
        );
    }

    #[test]
    fn an_import_refers_to_its_own_variables_and_then_to_the_stored_ones_and_reads_a_listing() {
        let directory = tempfile::tempdir().unwrap();
        let text = "USER=new\nURL=${USER}:${PASSWORD}\ndb.env:KEY=\"a\\$b\"\nYAML:a=b\n";
        std::fs::write(directory.path().join("saved.env"), text).unwrap();
        let stored = variables(&[("USER", "old"), ("PASSWORD", "kept")]);
        let options = Options { directory: directory.path().to_owned(), stored, ..Options::default() };

        let read = compose::env_file(&options, Path::new("saved.env")).unwrap().variables;
        assert_eq!(
            read,
            variables(&[("USER", "new"), ("URL", "new:kept"), ("db.env:KEY", "a$b"), ("YAML", "a=b")])
        );
    }
}
