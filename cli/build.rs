//! Makes a release binary smaller, with the options that this machine's linker and C library turn out to support.

use std::env::var;
use std::path::Path;
use std::process::Command;

/// Merges functions with the same code, and packs the relocations, which needs glibc 2.36.
const OPTIONS: [&str; 2] = ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if var("PROFILE").is_ok_and(|profile| profile == "release") && var("HOST") == var("TARGET") {
        for option in OPTIONS.into_iter().filter(|option| works(option) == Some(true)) {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
}

/// Whether a program can be linked with an option, and then runs.
fn works(option: &str) -> Option<bool> {
    let program = Path::new(&var("OUT_DIR").ok()?).join("probe");
    let source = program.with_extension("rs");
    std::fs::write(&source, "fn main() { println!(); }").ok()?;
    let mut rustc = Command::new(var("RUSTC").ok()?);
    rustc.args(var("CARGO_ENCODED_RUSTFLAGS").ok()?.split_terminator('\x1f'));
    rustc.args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    let linked =
        rustc.arg(format!("-Clink-arg={option}")).arg(&source).arg("-o").arg(&program).output().ok()?;
    Some(linked.status.success() && Command::new(&program).output().ok()?.status.success())
}
