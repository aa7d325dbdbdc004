//! Makes the files of `docs/` a part of the program, and what they link to: the changelog, and the files of `contrib/`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Endings of the files that the site has.
const KINDS: [&str; 5] = ["md", "svg", "png", "yml", "json"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=../../docs");
    println!("cargo::rerun-if-changed=../../contrib");
    println!("cargo::rerun-if-changed=../../CHANGELOG.md");
    let variable = |name| PathBuf::from(env::var_os(name).expect("cargo sets it"));
    let root = variable("CARGO_MANIFEST_DIR").join("../..");
    let mut files = vec![("changelog.md".to_owned(), root.join("CHANGELOG.md"))];
    add_files(&root.join("docs"), "", &mut files)?;
    add_files(&root.join("contrib"), "contrib/", &mut files)?;
    files.sort();
    let mut table = String::from("&[\n");
    for (name, file) in files {
        let _ = writeln!(table, "({name:?}, include_bytes!({:?}).as_slice()),", file.canonicalize()?);
    }
    table.push(']');
    fs::write(variable("OUT_DIR").join("files.rs"), table)
}

fn add_files(folder: &Path, prefix: &str, files: &mut Vec<(String, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = format!("{prefix}{}", path.file_name().unwrap_or_default().to_string_lossy());
        if path.is_dir() {
            add_files(&path, &format!("{name}/"), files)?;
        } else if KINDS.iter().any(|kind| path.extension().is_some_and(|ending| ending == *kind)) {
            files.push((name, path));
        }
    }
    Ok(())
}
