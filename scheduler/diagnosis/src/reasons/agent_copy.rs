//! What to do about a machine with a copy of an agent's data directory.

use std::fmt;

use spec::wire::CopyPurpose;
use state::agent_condition::AgentCopy;

/// A copy, and what the advice needs to know of its original.
#[derive(Clone, Debug, PartialEq)]
pub struct CopyOfAgent {
    pub copy: AgentCopy,
    /// Whether the copy has the host name of the original in its settings.
    pub has_same_name: bool,
    /// Whether the original does not respond, so that its directory may have been moved on purpose.
    pub is_original_away: bool,
}

impl fmt::Display for CopyOfAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AgentCopy { hostname, ip, peer, dir } = &self.copy;
        if self.has_same_name {
            write!(f, "the machine at {peer}")?;
        } else {
            write!(f, "{hostname} ({ip})")?;
        }
        f.write_str(" has a copy of its data directory, and gets no tasks; to do: on the copy, ")?;
        let Some(dir) = dir else { return f.write_str("stop the agent") };
        if self.has_same_name {
            f.write_str("give the agent its own ip and hostname, ")?;
        }
        write!(
            f,
            "run `{}` and start the agent, to add it as a new machine",
            CopyPurpose::NewAgent.command(dir)
        )?;
        if self.is_original_away {
            let keep = CopyPurpose::SameAgent.command(dir);
            write!(
                f,
                ". If the directory was moved there, and the original stays off, run `{keep}` instead"
            )?;
        }
        Ok(())
    }
}
