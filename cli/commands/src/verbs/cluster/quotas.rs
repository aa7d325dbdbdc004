//! `clusterctl quota`: what groups are guaranteed, what they may use, and what they hold.

use anyhow::ensure;
use api::{PartialAmounts, QuotaInfo, QuotaList};
use client::{MasterClient, Method};
use serde_json::{Map, Value, json};

use crate::args::{Output, QuotaArgs, QuotaVerb, YELLOW};
use crate::lookups::ids::url_segment;
use crate::output::listing::{Listing, show};
use crate::output::table::{paint, print_done, table, text};
use crate::output::terminal;

/// Runs a verb below `quota`.
pub async fn run(master: &MasterClient, output: Output, verb: QuotaVerb) -> anyhow::Result<()> {
    match verb {
        QuotaVerb::List { group, list } => {
            show(output, list.watch, async || list_quotas(master, output, &group).await).await
        }
        QuotaVerb::Set(args) => {
            master.execute(Method::PATCH, &quota_path(&args.group), Some(&quota_change(&args)?)).await?;
            if let Some(warning) = dots_warning(&args.group) {
                terminal::print_error(&format!("{}: {warning}", paint(YELLOW, "warning")));
            }
            list_quotas(master, output, &args.group).await?.print()
        }
        QuotaVerb::Remove { group } => {
            master.execute(Method::DELETE, &quota_path(&group), None).await?;
            print_done(output, &format!("{group} no longer has a quota"))
        }
    }
}

/// Returns a warning if a group is written like the id of a job. It is no error, since the name of a group may have dots.
fn dots_warning(group: &str) -> Option<String> {
    let group = group.trim_matches('/');
    let meant = group.replace('.', "/");
    (meant != group).then(|| {
        format!(
            "the quota of /{group} applies to no job: jobs such as {}.NAME are in the group /{meant}. If you meant that \
             group, set the quota there and run `clusterctl quotas remove /{group}`",
            group.replace('/', ".")
        )
    })
}

fn quota_path(group: &str) -> String {
    format!("/v1/quotas/{}", url_segment(group.trim_matches('/')))
}

/// Returns the amounts that the options set. `api::QuotaChange` cannot tell `null` from an absent amount.
fn quota_change(args: &QuotaArgs) -> anyhow::Result<Value> {
    let amounts = |given: [&Option<Value>; 4]| -> Map<String, Value> {
        let named = ["cpus", "mem", "disk", "gpus"].into_iter().zip(given);
        named.filter_map(|(name, amount)| Some((name.to_owned(), amount.clone()?))).collect()
    };
    let guarantee =
        amounts([&args.guarantee_cpus, &args.guarantee_mem, &args.guarantee_disk, &args.guarantee_gpus]);
    let maximum = amounts([&args.max_cpus, &args.max_mem, &args.max_disk, &args.max_gpus]);
    ensure!(
        !guarantee.is_empty() || !maximum.is_empty(),
        "specify an amount, such as --max-cpus 8; `clusterctl quotas set --help` lists the options"
    );
    Ok(json!({"guarantee": guarantee, "maximum": maximum}))
}

async fn list_quotas(master: &MasterClient, output: Output, group: &str) -> anyhow::Result<Listing> {
    let answer = master.get(&quota_path(group)).await?;
    Listing::of(output, answer, |list| quota_lines(&list))
}

/// Formats a row for each resource that a group holds or has a quota of.
fn quota_lines(list: &QuotaList) -> Vec<String> {
    let numbers = |amounts: &PartialAmounts| {
        let whole = |amount: Option<u64>| amount.map(|amount| amount as f64);
        [amounts.cpus, whole(amounts.mem), whole(amounts.disk), whole(amounts.gpus)]
    };
    let mut rows = table(&["GROUP", "SHARE", "RESOURCE", "USED", "GUARANTEE", "MAXIMUM", "CLUSTER"]);
    for QuotaInfo { group, guarantee, maximum, used, share } in &list.quotas {
        let amounts = [used, guarantee, maximum, &list.capacity].map(numbers);
        for (index, resource) in ["cpus", "mem (MiB)", "disk (MiB)", "gpus"].into_iter().enumerate() {
            let [used, guarantee, maximum, capacity] = amounts.map(|amounts| amounts[index]);
            let used = used.unwrap_or(0.0);
            if used > 0.0 || guarantee.is_some() || maximum.is_some() {
                rows.add_row([
                    group.clone(),
                    format!("{:.0}%", share * 100.0),
                    resource.to_owned(),
                    used.to_string(),
                    text(guarantee),
                    text(maximum),
                    text(capacity),
                ]);
            }
        }
    }
    rows.lines(&[1, 3, 4, 5, 6], "no quotas; `clusterctl quotas set GROUP --max-cpus N` sets one")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Verb};
    use crate::testing::typed;

    fn change(options: &[&str]) -> anyhow::Result<Value> {
        let line = [&["clusterctl", "quotas", "set", "/a"], options].concat();
        let Verb::Quota { verb: Some(QuotaVerb::Set(args)) } = Cli::try_parse_from(line)?.verb else {
            panic!()
        };
        quota_change(&args)
    }

    #[test]
    fn only_the_amounts_that_are_given_change() {
        let given = change(&["--guarantee-cpus", "0.5", "--max-mem", "2G", "--max-gpus", "none"]).unwrap();
        assert_eq!(given, json!({"guarantee": {"cpus": 0.5}, "maximum": {"mem": 2048, "gpus": null}}));
        assert!(change(&[]).is_err() && change(&["--max-cpus", "many"]).is_err());
    }

    #[test]
    fn a_group_that_is_written_like_a_job_gets_a_warning() {
        assert!(dots_warning("team.ml").unwrap().contains("team.ml.NAME are in the group /team/ml."));
        assert_eq!(dots_warning("/team/ml"), None);
    }

    #[test]
    fn resources_that_are_neither_used_nor_limited_have_no_row() {
        let quota = json!({"group": "/a", "guarantee": {"cpus": 2}, "maximum": {"gpus": 0},
            "used": {"cpus": 2.5, "mem": 64, "disk": 0, "gpus": 0}, "share": 0.25});
        let lines = quota_lines(&typed!({"capacity": {"cpus": 10, "mem": 1000}, "quotas": [quota]}));
        let words = |line: &String| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows: Vec<String> = lines[1..].iter().map(words).collect();
        assert_eq!(rows, ["/a 25% cpus 2.5 2 - 10", "/a 25% mem (MiB) 64 - - 1000", "/a 25% gpus 0 - 0 -"]);
    }
}
