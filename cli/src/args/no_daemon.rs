//! Takes the place of the daemons' options in a client, so that their commands can say what they need.

#[derive(Debug, clap::Args)]
pub struct DevArgs {
    /// This is the client. The command and its options need the full program, on Linux.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

pub type MasterArgs = DevArgs;
pub type AgentArgs = DevArgs;
