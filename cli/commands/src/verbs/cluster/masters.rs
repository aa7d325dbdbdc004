//! `clusterctl masters`: lists the masters, removes one, transfers leadership, or repairs the time.

use anyhow::{Context, bail};
use api::{Confirmation, MasterDetails, MasterList, MasterRole};
use client::{MasterClient, Method};
use futures_util::future::join_all;
use serde_json::{Value, json as value};

use super::ca::certificate;
use crate::args::{GREEN, MastersVerb, Output, RED, YELLOW};
use crate::output::listing::{Listing, show};
use crate::output::table::{number, paint, print_json, table, text};
use crate::output::terminal;

/// Runs a verb below `masters`.
pub async fn run(master: &MasterClient, output: Output, verb: MastersVerb) -> anyhow::Result<()> {
    match verb {
        MastersVerb::Backup(args) => super::backup::run(master, output, args).await,
        MastersVerb::Restore(_) | MastersVerb::Recover(_) => {
            anyhow::bail!("this verb does not talk to a master")
        }
        MastersVerb::List => show(output, false, async || list(master, output).await).await,
        MastersVerb::Remove { name } => remove(master, output, &name).await,
        MastersVerb::Transfer { to } => transfer(master, output, to.as_deref()).await,
        MastersVerb::RepairTime => repair_time(master, output).await,
    }
}

/// Lists the masters.
pub async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    // Without a leader the list helps to find the masters that are down, so it comes from any master. It is fetched while the
    // leader is waited for, and the leader's list ends that, as an `Err` does here.
    master.wait_briefly();
    let of_leader = async {
        match master.get("/v2/masters").await {
            Ok(answer) => Err(answer),
            Err(error) => Ok(error),
        }
    };
    match tokio::try_join!(of_leader, async { Ok::<_, Value>(known_masters(master).await) }) {
        Err(answer) => Listing::of(output, answer, master_lines),
        Ok((error, None)) => Err(error.into()),
        Ok((error, Some(known))) => {
            Ok(Listing::Incomplete(Box::new(Listing::of(output, known, master_lines)?), error.into()))
        }
    }
}

/// Returns the masters that any master knows, and which of them are reachable.
async fn known_masters(master: &MasterClient) -> Option<Value> {
    let mut known = master.get("/v2/masters?stale=true").await.ok()?;
    check_reachable(master, &mut known).await;
    Some(known)
}

/// Pings each listed master, because followers do not know which masters are reachable. `noAnswer` says why a master is not.
async fn check_reachable(client: &MasterClient, listed: &mut Value) {
    let Some(masters) = listed["masters"].as_array_mut() else { return };
    let pings = masters.iter().map(|master| client.ping_other(master["http"].as_str().unwrap_or_default()));
    for (answer, master) in join_all(pings).await.into_iter().zip(masters) {
        master["reachable"] = answer.is_ok().into();
        if let Err(reason) = answer {
            master["noAnswer"] = reason.into();
        }
    }
}

fn master_lines(mut answer: MasterList) -> Vec<String> {
    let mut rows = table(&["MASTER", "ID", "ROLE", "REACHABLE", "BEHIND", "DISK", "HTTP", "VERSION"]);
    answer.masters.sort_by_key(|master| (master.name.clone(), master.id));
    for master in &answer.masters {
        rows.add_row([
            text(master.name.as_ref()),
            number(master.id),
            role(master),
            reachable(master),
            number(master.behind),
            disk_use(master),
            text(master.http.as_ref()),
            text(master.version.as_ref()),
        ]);
        rows.add_note(&absence(master));
        rows.add_note(master.disk_problem.as_deref().unwrap_or_default());
        rows.add_note(&certificate(master.certificate_days_left));
    }
    rows.lines(&[1, 4, 5], "no masters")
}

fn role(master: &MasterDetails) -> String {
    let role = master.role.to_string();
    if master.leader {
        return paint(GREEN, "leader");
    }
    paint(if role == "voter" { GREEN } else { YELLOW }, &role)
}

fn reachable(master: &MasterDetails) -> String {
    match master.reachable {
        Some(true) => paint(GREEN, "yes"),
        Some(false) => paint(RED, "no"),
        None => "-".to_owned(),
    }
}

/// Returns why a master is not reachable, as far as this program or the leader knows it, or else what to do about it.
fn absence(master: &MasterDetails) -> String {
    let is_missed = master.reachable == Some(false) && master.role() != MasterRole::Outside;
    match master.no_answer.as_deref() {
        Some(reason) => reason.to_owned(),
        // A master whose disk hangs does not answer either.
        None if is_missed && master.disk_problem.is_none() => format!(
            "the leader does not reach it: start it again, or look at the network between them if it runs. If it is gone \
             for good, `clusterctl masters remove {}` takes it out",
            text(master.name.as_ref())
        ),
        None => String::new(),
    }
}

/// Returns how much of a master's disk is in use, like `df`.
fn disk_use(master: &MasterDetails) -> String {
    let Some(total) = master.disk_bytes.filter(|bytes| *bytes > 0) else { return "-".to_owned() };
    let percent =
        format!("{:.0}%", 100.0 - 100.0 * master.disk_free_bytes.unwrap_or(0) as f64 / total as f64);
    if master.disk_problem.is_none() { percent } else { paint(RED, &percent) }
}

async fn remove(master: &MasterClient, output: Output, name: &str) -> anyhow::Result<()> {
    let answer = master.call(Method::DELETE, &format!("/v2/masters/{}", path_segment(name)?), None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    terminal::print(&format!("master {name} is taken out; end its process if it still runs"));
    if master.get_optional::<Value>("/v1/ca").await.is_ok_and(|authority| authority.is_some()) {
        terminal::print(
            "It still has the keys of the cluster: if its disk may be in wrong hands, `clusterctl ca rotate`",
        );
    }
    Ok(())
}

async fn repair_time(master: &MasterClient, output: Output) -> anyhow::Result<()> {
    let answer: Value = master.call(Method::POST, "/v1/time/repair", None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    terminal::print(&serde_json::from_value::<Confirmation>(answer)?.message);
    Ok(())
}

async fn transfer(master: &MasterClient, output: Output, to: Option<&str>) -> anyhow::Result<()> {
    let path = match to {
        None => "/v2/leader".to_owned(),
        Some(to) => format!("/v2/leader?to={}", path_segment(to)?),
    };
    let answer: Confirmation = master.call(Method::DELETE, &path, None).await?;
    // The new leader comes from the list of masters, which any master can answer.
    let MasterList { masters, .. } = master.get("/v2/masters").await?;
    let leader = masters.into_iter().find(|master| master.leader);
    let leader = leader.context("no leader is elected yet; `clusterctl masters` shows when there is one")?;
    if output == Output::Json {
        return print_json(&value!({"leader": leader.name, "message": answer.message}));
    }
    terminal::print(&format!("{} leads now", text(leader.name)));
    Ok(())
}

/// Checks that a name or id can be a segment of a URL path.
fn path_segment(name: &str) -> anyhow::Result<&str> {
    let good = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || !name.chars().all(good) {
        bail!("`{name}` is not the name of a master; `clusterctl masters` lists them");
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn masters_are_listed_with_the_use_of_their_disks() {
        let master =
            |name: &str, disk: Value| value!({"name": name, "diskBytes": 1000, "diskFreeBytes": disk});
        let mut full = master("m2", 40.into());
        full["diskProblem"] = "its disk is nearly full".into();
        let lines = master_lines(typed!({"masters": [master("m1", 754.into()), full, {"name": "m3"}]}));
        assert!(lines[1].contains(" 25%") && lines[2].contains("96%"), "{lines:?}");
        assert_eq!(lines[3].trim(), "its disk is nearly full");
        assert!(!lines[4].contains('%'), "an earlier version does not say it: {lines:?}");
    }

    #[test]
    fn a_master_that_is_not_reached_may_run_behind_a_broken_network() {
        let master = value!({"name": "m2", "role": "voter", "reachable": false});
        let lines = master_lines(typed!({"masters": [master]}));
        assert!(lines[2].contains("start it again, or look at the network"), "{lines:?}");
    }

    #[test]
    fn a_master_name_must_be_one_path_segment() {
        for good in ["m1", "3", "master-a.example_1"] {
            assert!(path_segment(good).is_ok(), "{good}");
        }
        for wrong in ["", "a/b", "a?b", "a b", "%2e"] {
            assert!(path_segment(wrong).is_err(), "{wrong}");
        }
    }
}
