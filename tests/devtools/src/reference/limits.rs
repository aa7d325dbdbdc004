//! Fills in the numbers of `docs/limits.md`.
//!
//! The page's text is written by hand, and each row names its constant: `| what <!-- CONSTANT --> | limit | beyond it |`. The values
//! are read from the source of each crate's `limits` module. So the constants can be private, and these tools need not be linked
//! with the servers.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use base::limits::with_unit;
use harness::cargo::{output_of, root};
use regex::Regex;

/// The modules with limits, as patterns for git. The page describes those of the ingress and of Compose files in sentences.
const MODULES: [&str; 4] =
    ["*/src/limits.rs", "*/src/limits/mod.rs", ":!ingress/src/limits.rs", ":!cli/compose/src/limits.rs"];

/// Limits by the names of their constants, as the page shows them.
type ShownLimits = BTreeMap<String, String>;

/// Returns the page with the current values.
pub(super) fn page() -> anyhow::Result<String> {
    Ok(with_values(&stored_page()?, &read_limits()?))
}

fn stored_page() -> anyhow::Result<String> {
    Ok(fs::read_to_string(root().join("docs/limits.md"))?)
}

/// Reads the limits of all crates. One whose value is not written as a number can have no row.
fn read_limits() -> anyhow::Result<ShownLimits> {
    let constant = Regex::new(r"(?m)^(?:pub\S* )?const (\w+): \w+ =\s+([^;]+);")?;
    let list = ["ls-files", "--cached", "--others", "--exclude-standard", "--"];
    let files = output_of(Command::new("git").args(list).args(MODULES).current_dir(root()))?;

    let mut limits = ShownLimits::new();
    for file in files.lines() {
        let source = fs::read_to_string(root().join(file)).with_context(|| file.to_owned())?;
        for found in constant.captures_iter(&source) {
            let name = &found[1];
            let Some(value) = evaluate(&found[2]) else { continue };
            let earlier = limits.insert(name.to_owned(), with_unit(name, value));
            ensure!(earlier.is_none(), "{file}: another crate has a limit {name} too");
        }
    }
    Ok(limits)
}

/// Returns the value of `10_000`, `16 << 20` or `2 * 86_400`.
fn evaluate(expression: &str) -> Option<u64> {
    let number = |text: &str| text.trim().replace('_', "").parse::<u64>().ok();
    if let Some((value, shift)) = expression.split_once("<<") {
        return number(value)?.checked_shl(number(shift)?.try_into().ok()?);
    }
    expression.split('*').map(number).product()
}

/// Returns the constant that a line of the page names.
fn constant_of(line: &str) -> Option<&str> {
    let first_cell = line.strip_prefix("| ")?.split(" | ").next()?;
    first_cell.split_once("<!-- ")?.1.strip_suffix(" -->")
}

/// Sets the second cell of each row that names a constant.
fn with_values(page: &str, limits: &ShownLimits) -> String {
    let current = |line: &str| {
        let mut cells: Vec<&str> = line.split(" | ").collect();
        let value = constant_of(line).and_then(|name| limits.get(name));
        if let (Some(value), Some(cell)) = (value, cells.get_mut(1)) {
            *cell = value;
        }
        format!("{}\n", cells.join(" | "))
    };
    page.lines().map(current).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn limits_are_those_of_the_constants() {
        let page = "# Limits\n\n| what | limit | beyond it |\n|---|---|---|\n\
                    | masters <!-- MASTERS_MAX --> | 3 | refused |\n| service ports | 10,001 | shows 0 |\n";
        assert_eq!(with_values(page, &read_limits().unwrap()), page.replace("| 3 |", "| 16 |"));
    }

    #[test]
    fn the_page_has_the_value_of_each_limit_that_it_names() {
        let page = stored_page().unwrap();
        let limits = read_limits().unwrap();
        let on_page: BTreeSet<&str> = page.lines().filter_map(constant_of).collect();
        let in_code: BTreeSet<&str> = limits.keys().map(String::as_str).collect();

        let unknown = Vec::from_iter(on_page.difference(&in_code));
        assert!(unknown.is_empty(), "`docs/limits.md` names limits that no crate has: {unknown:?}");
        assert!(with_values(&page, &limits) == page, "a value has changed: run `cargo xtask docs`");
    }

    #[test]
    fn numbers_shifts_and_products_are_evaluated_and_nothing_else() {
        assert_eq!(evaluate("10_000"), Some(10_000));
        assert_eq!(evaluate("64 << 30"), Some(64 << 30));
        assert_eq!(evaluate("2 * 86_400"), Some(172_800));
        assert_eq!(evaluate("OTHER_MAX"), None);
        assert_eq!(evaluate("1 + 1"), None);
    }
}
