//! Tests that the pages of the documentation that are made from the programs are up to date.

use anyhow::ensure;
use devtools::reference::pages;
use harness::cargo::root;
use harness::programs_dir;

#[test]
fn the_reference_is_up_to_date() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let changed = pages(&programs_dir()?, scratch.path())?.into_iter().filter(|(name, text)| {
        let file = root().join("docs").join(name);
        std::fs::read_to_string(file).unwrap_or_default() != *text
    });
    let changed: Vec<&str> = changed.map(|(name, _)| name).collect();
    ensure!(changed.is_empty(), "{changed:?} in `docs` are out of date: run `cargo xtask docs`");
    Ok(())
}
