//! Reads the password and the credentials of a repository from the variables that restic uses, so that no process list shows them.

use std::io::{self, IsTerminal};

use anyhow::{Context, bail, ensure};
use api::limits::BUCKET_CA_BYTES_MAX;
use spec::backups::BackupTarget;

use crate::output::terminal;

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns a target, with credentials and the certificates of its CA if it is a bucket.
pub fn with_credentials(location: &str) -> anyhow::Result<BackupTarget> {
    let of_bucket = |name| variable(name).filter(|_| location.starts_with("s3:"));
    let mut target = BackupTarget {
        location: location.to_owned(),
        region: of_bucket("AWS_DEFAULT_REGION").or_else(|| of_bucket("AWS_REGION")).unwrap_or_default(),
        access_key_id: of_bucket("AWS_ACCESS_KEY_ID").unwrap_or_default(),
        secret_access_key: of_bucket("AWS_SECRET_ACCESS_KEY").unwrap_or_default(),
        ..BackupTarget::default()
    };
    if of_bucket("AWS_SESSION_TOKEN").is_some() {
        terminal::print_error(
            "warning: AWS_SESSION_TOKEN is ignored, because temporary keys expire. Backups need a long-term access key",
        );
    }
    let named =
        ["RESTIC_CACERT", "AWS_CA_BUNDLE"].into_iter().find_map(|name| Some((name, of_bucket(name)?)));
    if let Some((name, files)) = named.filter(|_| !location.starts_with("s3:http://")) {
        target.ca_certificates = read_certificates(&files).with_context(|| format!("cannot use {name}"))?;
    }
    Ok(target)
}

/// Reads files whose names are separated by commas. A private key in them stays on this machine.
fn read_certificates(files: &str) -> anyhow::Result<String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let mut all = String::new();
    for file in files.split(',') {
        let text = crate::host::text_file::read(file)?.replace('\r', "");
        let blocks = text.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
        let found: String = blocks.flat_map(|(block, _)| [BEGIN, block, END, "\n"]).collect();
        ensure!(
            identity::public_tls::roots_from_pem(&found).is_some(),
            "{file} is not a file of valid certificates in PEM format"
        );
        all += &found;
    }
    ensure!(
        all.len() <= BUCKET_CA_BYTES_MAX,
        "the certificates exceed {} KiB: name a file with only the bucket's CA",
        BUCKET_CA_BYTES_MAX >> 10
    );
    Ok(all)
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
