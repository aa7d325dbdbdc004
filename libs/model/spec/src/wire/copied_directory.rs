//! How a person says what a copy of an agent's data directory is for. The agent and `status` give the same advice.
//!
//! The answer is a file in that directory, which the next start consumes. An option would stay in the settings, and be copied with
//! them to the next clone. The original ignores such a file, so a command that is pasted on the wrong machine does no harm.

/// A person's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyPurpose {
    /// The machine is a further one, and joins with a new id.
    NewAgent,
    /// The directory was moved here, and the agent keeps its id and its volumes.
    SameAgent,
}

impl CopyPurpose {
    /// Returns the name of the file that gives this answer.
    pub fn file_name(self) -> &'static str {
        match self {
            Self::NewAgent => "identity.new",
            Self::SameAgent => "identity.keep",
        }
    }

    /// Returns the shell command that gives this answer for the data directory `dir`.
    pub fn command(self, dir: &str) -> String {
        let path = format!("{dir}/{}", self.file_name());
        if path.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it)) {
            return format!("touch {path}");
        }
        format!("touch '{}'", path.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_quoted_if_a_shell_would_interpret_it() {
        assert_eq!(CopyPurpose::NewAgent.command("/var/lib/a-1"), "touch /var/lib/a-1/identity.new");
        assert_eq!(CopyPurpose::SameAgent.command("/Ann's $HOME"), r"touch '/Ann'\''s $HOME/identity.keep'");
    }
}
