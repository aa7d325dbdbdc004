//! Chooses how the program is linked, with the options that this machine's linker and C library turn out to support.

use std::env::var;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Merges functions with the same code, and packs the relocations, which needs glibc 2.36.
const SMALLER: [&str; 2] = ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"];

/// The shared libraries that rustc asks for, each with the archives that have the same functions.
const ARCHIVES: [(&str, &str); 3] = [
    ("libc.so", "-l:libc.a -l:libgcc_eh.a -l:libgcc.a"),
    ("libm.so", "-l:libm.a"),
    ("libgcc_s.so", "-l:libgcc_eh.a -l:libgcc.a"),
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if var("HOST") != var("TARGET") {
        return;
    }

    let mut options = static_options().filter(|options| works(options) == Some(true)).unwrap_or_default();
    if var("PROFILE").is_ok_and(|profile| profile == "release") {
        for option in SMALLER {
            options.push(option.to_owned());
            if works(&options) != Some(true) {
                options.pop();
            }
        }
    }
    for option in options {
        println!("cargo::rustc-link-arg-bins={option}");
    }
}

/// Returns the options that make the program static where `.cargo/config.toml` has not done so: `cargo install --git` ignores that
/// file, and `RUSTFLAGS` replaces its flags.
///
/// A build script cannot change the libraries that rustc names. But the linker looks into our folder first, and there each is a
/// linker script that leads to the archives. On arm64 the code would have to be compiled differently, too.
fn static_options() -> Option<Vec<String>> {
    let is_static = var("CARGO_CFG_TARGET_FEATURE").ok()?.split(',').any(|feature| feature == "crt-static");
    if is_static || var("TARGET").ok()? != "x86_64-unknown-linux-gnu" {
        return None;
    }

    let folder = Path::new(&var("OUT_DIR").ok()?).join("static");
    fs::create_dir_all(&folder).ok()?;
    for (library, archives) in ARCHIVES {
        fs::write(folder.join(library), format!("GROUP({archives})\n")).ok()?;
    }
    Some(vec![format!("-L{}", folder.display()), "-static-pie".to_owned()])
}

/// Whether a program can be linked with these options, and then runs and unwinds.
fn works(options: &[String]) -> Option<bool> {
    let program = Path::new(&var("OUT_DIR").ok()?).join("probe");
    let source = program.with_extension("rs");
    fs::write(&source, "fn main() { assert!(std::thread::spawn(|| panic!()).join().is_err()); }").ok()?;

    let mut rustc = Command::new(var("RUSTC").ok()?);
    rustc.args(var("CARGO_ENCODED_RUSTFLAGS").ok()?.split_terminator('\x1f'));
    rustc.args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(options.iter().map(|option| format!("-Clink-arg={option}")));
    let linked = rustc.arg(&source).arg("-o").arg(&program).output().ok()?;
    Some(linked.status.success() && Command::new(&program).output().ok()?.status.success())
}
