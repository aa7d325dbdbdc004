//! Scans of real repositories.

use super::*;
use crate::{ScanMode, TreeEntryKind, scan};

/// Runs a script in a new directory.
fn prepared(script: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let git = r#"git() { command git -c user.name=a -c user.email=a@example.com -c protocol.file.allow=always "$@"; }"#;
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("{git}\n{script}")]).current_dir(&directory);
    let output = shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    directory
}

/// Returns the paths that a scan takes, with a slash after directories, and those that it reports as ignored.
fn scanned(directory: &Path) -> (String, String) {
    let found = scan(directory, ScanMode::WithoutIgnored).unwrap();
    let taken = found.tree.entries()[1..].iter().map(|entry| {
        let slash = if entry.kind == TreeEntryKind::Directory { "/" } else { "" };
        format!("{}{slash}", entry.path.display())
    });
    let ignored = found.ignored.paths.iter().map(|path| path.display().to_string());
    (Vec::from_iter(taken).join(" "), Vec::from_iter(ignored).join(" "))
}

#[test]
fn tracked_files_are_taken_even_if_a_rule_matches_them() {
    let repository = prepared(
        "git init; mkdir -p app/vendor app/empty app/logs; echo '*.log\nvendor/\n{a,b}' > .gitignore
         echo secret > .git/info/exclude; echo notes > .git/mine; git config core.excludesFile \"$PWD/.git/mine\"
         cd app; touch a gone kept.log logs/new.log notes secret vendor/patched vendor/other
         git add -f gone kept.log vendor/patched; rm gone",
    );
    let (taken, ignored) = scanned(&repository.path().join("app"));
    assert_eq!(taken, "a empty/ kept.log logs/ vendor/ vendor/patched");
    assert_eq!(ignored, "logs/new.log notes secret vendor/other");
}

#[test]
fn submodules_and_nested_repositories_follow_their_own_rules() {
    let all = prepared(
        "git init lib; cd lib; echo '*.o' > .gitignore; touch a.c; git add .; git commit -m first; cd ..
         git init top; cd top; echo '*.c' > .git/info/exclude; git submodule add ../lib lib; git clone ../lib nested
         touch lib/a.o lib/b.c nested/a.o own.c own.o; ln -s lib link",
    );
    let (taken, ignored) = scanned(&all.path().join("top"));
    let expected =
        ".gitmodules lib/ lib/.gitignore lib/a.c lib/b.c link nested/ nested/.gitignore nested/a.c own.o";
    assert_eq!((&*taken, &*ignored), (expected, "lib/a.o nested/a.o own.c"));
}

#[test]
fn a_worktree_has_the_excludes_of_its_repository_even_if_git_fails() {
    let all = prepared(
        "git init main; cd main; git commit --allow-empty -m first; git worktree add ../work
         echo secret > .git/info/exclude; touch ../work/code ../work/secret",
    );
    let work = all.path().join("work");
    let failure = || scan(&work, ScanMode::WithoutIgnored).unwrap().ignored.git_failure;
    assert_eq!((scanned(&work), failure()), (("code".into(), "secret".into()), None));
    fs::write(all.path().join("main/.git/config"), "[broken").unwrap();
    assert_eq!(scanned(&work), ("code".into(), "secret".into()));
    assert!(failure().unwrap().contains("config"));
}

#[test]
fn a_directory_that_is_ignored_as_a_whole_can_still_be_named() {
    let repository =
        prepared("git init; echo 'dist/\nsecret' > .gitignore; mkdir dist; touch dist/app dist/secret");
    assert_eq!(scanned(&repository.path().join("dist")), ("app".into(), "secret".into()));
}

#[test]
fn outside_of_a_repository_rules_end_with_their_directory() {
    let plain = prepared("mkdir a ab; echo x > a/.gitignore; touch a/x ab/x x");
    assert_eq!(scanned(plain.path()), ("a/ a/.gitignore ab/ ab/x x".into(), "a/x".into()));
}
