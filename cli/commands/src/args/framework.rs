//! The options of `clusterctl run` for distributed programs.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use spec::job::Framework;

use super::run::DEFINED;

#[derive(Debug, Args)]
pub struct FrameworkArgs {
    /// Connect the --instances as this framework expects, so that its programs run unchanged.
    #[arg(long, conflicts_with_all = DEFINED, conflicts_with_all = ["array", "each_line"], value_name = "NAME")]
    #[arg(value_parser = PossibleValuesParser::new(Framework::NAMES).try_map(|name| name.parse::<Framework>()))]
    pub framework: Option<Framework>,
    /// With --framework ps-lite: the number of servers, 1 by default. --instances is the number of workers.
    #[arg(long, requires = "framework", conflicts_with_all = DEFINED, value_name = "N")]
    pub servers: Option<u32>,
}
