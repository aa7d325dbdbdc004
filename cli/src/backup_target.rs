//! Reads the password and the credentials of a repository from the variables that restic uses, so that no process list shows them.

use std::io::{self, IsTerminal};

use anyhow::{Context, bail, ensure};
use spec::backups::BackupTarget;

use crate::output::terminal;

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns a target, with credentials if it is a bucket.
pub fn with_credentials(location: &str) -> BackupTarget {
    let of_bucket = |name| variable(name).filter(|_| location.starts_with("s3:"));
    BackupTarget {
        location: location.to_owned(),
        region: of_bucket("AWS_DEFAULT_REGION").or_else(|| of_bucket("AWS_REGION")).unwrap_or_default(),
        access_key_id: of_bucket("AWS_ACCESS_KEY_ID").unwrap_or_default(),
        secret_access_key: of_bucket("AWS_SECRET_ACCESS_KEY").unwrap_or_default(),
        key: String::new(),
    }
}

/// Returns the password. One that `may_be_new` is typed twice.
pub fn password(may_be_new: bool) -> anyhow::Result<String> {
    match (variable("RESTIC_PASSWORD_FILE"), variable("RESTIC_PASSWORD")) {
        (Some(file), _) => Ok(crate::host::text_file::read(&file)
            .with_context(|| format!("cannot read {file}"))?
            .trim()
            .to_owned()),
        (_, Some(password)) => Ok(password),
        _ if io::stdin().is_terminal() => {
            let typed = terminal::read_hidden("Password of the repository: ")?;
            ensure!(!may_be_new || typed == terminal::read_hidden("Once more: ")?, "the passwords differ");
            Ok(String::from_utf8(typed)?.trim_end_matches(['\r', '\n']).to_owned())
        }
        _ => bail!("set RESTIC_PASSWORD or RESTIC_PASSWORD_FILE to the password of the repository"),
    }
}
