//! The options of `sbatch` and `srun` that Gantry does not act on, and the text of all that were given.
//!
//! In the lists, `=` marks an option with a value and `?` one with an optional value. A short form follows a slash.

use std::collections::BTreeMap;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// They need no note: they change nothing about how a job runs, or are read by name.
const BOOKKEEPING: &str =
    "account=/A comment= wckey= mail-user= verbose/v exact external-launcher get-user-env?";
/// They affect only speed, the order of the queue or notifications.
const TUNING: &str = "acctg-freq= accel-bind= clusters=/M contiguous core-spec=/S cores-per-socket= cpu-bind= cpu_bind= cpu-freq= \
    delay-boot= disable-status/X distribution=/m extra-node-info=/B gpu-bind= gpu-freq= gres-flags= hint= ignore-pbs \
    kill-on-invalid-dep= licenses=/L mail-type= mem-bind= mpi= network= nice? no-kill?/k ntasks-per-core= ntasks-per-socket= \
    oversubscribe/s prefer= preserve-env/E priority= profile= propagate? reservation= resv-ports? share slurmd-debug= \
    sockets-per-node= spread-job switches= thread-spec= threads-per-core= time-min= tmp= use-min-nodes wait-all-nodes=";
/// Without them a job would do something else.
const REJECTED: &str = "batch= bb= bbf= bcast? begin=/b container= container-image= container-mounts= container-workdir= deadline= \
    epilog= export-file= gid= gpus-per-socket= het-group= hold/H immediate?/I nodefile=/F no-shell prolog= reboot task-epilog= \
    task-prolog= test-only uid= x11?";

fn names(list: &'static str) -> impl Iterator<Item = &'static str> {
    list.split_whitespace().filter_map(|option| option.split(['=', '?', '/']).next())
}

/// The last value of each option that was given, by its name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GivenOptions(BTreeMap<String, String>);

impl GivenOptions {
    /// Returns the value of an option.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn among(&self, list: &'static str) -> Vec<String> {
        names(list).filter(|name| self.0.contains_key(*name)).map(|name| format!("--{name}")).collect()
    }

    pub(crate) fn tuning(&self) -> Vec<String> {
        self.among(TUNING)
    }

    pub(crate) fn rejected(&self) -> Vec<String> {
        let mut rejected = self.among(REJECTED);
        rejected.retain(|name| name != "--begin" || self.get("begin") != Some("now"));
        rejected
    }
}

impl FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = matches
            .ids()
            .map(clap::Id::as_str)
            .filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
        let value = |id| {
            matches.get_raw(id).and_then(Iterator::last).unwrap_or_default().to_string_lossy().into_owned()
        };
        Ok(Self(given.map(|id| (id.to_owned(), value(id))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|later| self.0.extend(later.0))
    }
}

impl Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        let all = [BOOKKEEPING, TUNING, REJECTED]
            .into_iter()
            .flat_map(|list| names(list).zip(list.split_whitespace()));
        let listed = |list| Vec::from_iter(names(list).map(|name| format!("--{name}"))).join(" ");
        command
            .after_help(format!("Accepted, without effect: {} {}", listed(BOOKKEEPING), listed(TUNING)))
            .args(all.map(|(name, form)| {
                let short = form.split_once('/').and_then(|(_, short)| short.chars().next());
                let arg = Arg::new(name).long(name).short(short).hide(true);
                match form[name.len()..].chars().next() {
                    Some('=') => arg,
                    Some('?') => arg.num_args(0..=1).require_equals(true),
                    _ => arg.action(ArgAction::SetTrue),
                }
            }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
