//! Options about releases and previews.

use clap::Args;
use spec::limits::RELEASE_TEXT_BYTES_MAX;

#[derive(Clone, Debug, Default, Args)]
pub struct ReleaseArgs {
    /// Describe the release. `clusterctl releases list` shows the first line, with your name and the Git commit.
    #[arg(long, short, value_parser = first_line, value_name = "TEXT")]
    pub message: Option<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct ExpiryArgs {
    /// Have the cluster delete the project with its volumes, images and secrets after this time, such as 3d. Only for a new
    /// project, or one that expires already; `never` makes that permanent.
    #[arg(long, value_parser = expiry, value_name = "TIME")]
    pub expires: Option<Expires>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expires {
    Never,
    AfterSeconds(u32),
}

/// As the REST API takes it.
impl std::fmt::Display for Expires {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Never => f.write_str("never"),
            Self::AfterSeconds(seconds) => seconds.fmt(f),
        }
    }
}

/// Pipelines pass whole commit messages.
fn first_line(text: &str) -> Result<String, String> {
    let line = text.trim().lines().next().unwrap_or_default().replace(char::is_control, " ");
    let fits = line.len() <= RELEASE_TEXT_BYTES_MAX;
    fits.then_some(line).ok_or_else(|| format!("its first line has more than {RELEASE_TEXT_BYTES_MAX} bytes"))
}

fn expiry(text: &str) -> Result<Expires, String> {
    if text == "never" {
        return Ok(Expires::Never);
    }
    // Someone who writes 3 hardly means seconds.
    match u32::try_from(super::duration(text)?.as_secs()) {
        Ok(seconds @ 1..) if text.ends_with(char::is_alphabetic) => Ok(Expires::AfterSeconds(seconds)),
        _ => Err("give a time with its unit, such as 12h or 3d, or never".to_owned()),
    }
}
