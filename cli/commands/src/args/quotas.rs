//! Options of `quota`.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::ListArgs;
use super::access::{maximum, maximum_size};

#[derive(Debug, Subcommand)]
pub enum QuotaVerb {
    /// List groups with what their tasks hold, their guarantees and their maxima.
    #[command(after_help = "Example:\n  clusterctl quotas list\n  clusterctl quotas list /research")]
    List {
        /// Only this group, and those in and around it.
        #[arg(default_value = "/")]
        group: String,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Change the quota of a group. Amounts that you omit stay as they are; `none` removes one.
    #[command(after_help = "\
Example:
  clusterctl quotas set /research --guarantee-cpus 16 --max-cpus 64 --max-mem 256G
  clusterctl quotas set /research --max-mem none

Other groups may borrow an unused guarantee; their tasks are evicted when the group needs it.
Work that would exceed a maximum waits in the queue. Lowering a maximum stops no task.")]
    Set(Box<QuotaArgs>),
    /// Remove the quota of a group. The maxima of its parent groups still apply.
    #[command(after_help = "Example:\n  clusterctl quotas remove /research")]
    Remove {
        /// Group, for example /research.
        group: String,
    },
}

#[derive(Debug, Args)]
pub struct QuotaArgs {
    /// Group, for example /research. It includes jobs such as research.train.
    pub group: String,
    /// CPUs that the group is guaranteed.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub guarantee_cpus: Option<Value>,
    /// Memory that the group is guaranteed, in MiB or with a unit such as 2G.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub guarantee_mem: Option<Value>,
    /// Disk space that the group is guaranteed, in MiB or with a unit.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub guarantee_disk: Option<Value>,
    /// GPUs that the group is guaranteed.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub guarantee_gpus: Option<Value>,
    /// Maximum CPUs that its tasks may hold together.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub max_cpus: Option<Value>,
    /// Maximum memory of its tasks, in MiB or with a unit.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub max_mem: Option<Value>,
    /// Maximum disk space of its tasks, in MiB or with a unit.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub max_disk: Option<Value>,
    /// Maximum GPUs of its tasks.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub max_gpus: Option<Value>,
}
