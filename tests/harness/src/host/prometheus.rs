//! Finds or downloads Prometheus, starts it, and checks the alert rules in `contrib/prometheus` with it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::cargo::{root, run_command};
use crate::docker::which;
use crate::{Daemon, free_address, packages};

/// Returns the directory with the alert rules.
pub fn rules_dir() -> PathBuf {
    root().join("contrib").join("prometheus")
}

/// Checks the alert rules and the example of a configuration, and runs the tests of the rules.
pub fn check_rules() -> anyhow::Result<()> {
    println!("alert rules of Prometheus");
    let (promtool, dir) = (program("promtool")?, rules_dir());
    run_command(Command::new(&promtool).args(["check", "config"]).arg(dir.join("prometheus.yml")))?;
    run_command(Command::new(promtool).args(["test", "rules"]).args(rule_tests()?))
}

/// Returns the files that test the alert rules.
fn rule_tests() -> anyhow::Result<Vec<PathBuf>> {
    let files = std::fs::read_dir(rules_dir().join("tests"))?;
    let mut paths = files.map(|file| Ok(file?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Starts Prometheus with this configuration and its files in `scratch`. Returns its process and its address.
pub fn start(scratch: &Path, config: &Value) -> anyhow::Result<(Daemon, SocketAddr)> {
    // JSON is valid YAML.
    let file = scratch.join("prometheus.yml");
    std::fs::write(&file, config.to_string())?;
    let (address, mut command) = (free_address()?, Command::new(program("prometheus")?));
    command.arg(format!("--config.file={}", file.display()));
    command.arg(format!("--storage.tsdb.path={}", scratch.join("data").display()));
    command.arg(format!("--web.listen-address={address}"));
    Ok((Daemon::start(&mut command, &scratch.join("prometheus.log"))?, address))
}

/// Returns a program of Prometheus: an installed one, or the one of Debian's package, which is unpacked below `target`.
pub fn program(name: &str) -> anyhow::Result<PathBuf> {
    if let Some(program) = which(name) {
        return Ok(program);
    }
    let folder = root().join("target").join("xtask").join("prometheus");
    let program = folder.join("usr/bin").join(name);
    packages::ensure_unpacked("prometheus", &folder, &program)?;
    Ok(program)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns what follows `key` on the lines of a text that begin with it.
    fn values<'t>(text: &'t str, key: &str) -> BTreeSet<&'t str> {
        text.lines().filter_map(|line| line.trim_start().strip_prefix(key)).collect()
    }

    #[test]
    fn each_alert_has_a_test() {
        let rules = std::fs::read_to_string(rules_dir().join("gantry.rules.yml")).unwrap();
        let tests = rule_tests().unwrap().into_iter().map(|file| std::fs::read_to_string(file).unwrap());
        let tests = tests.collect::<String>();
        assert!(!rules.is_empty());
        assert_eq!(values(&rules, "- alert: "), values(&tests, "alertname: "));
    }
}
