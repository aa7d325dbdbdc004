//! What backups have to do after a second mistake or failure: nothing starts empty unasked, and the printed advice works.

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use harness::wait_until;

use super::{Site, assert_fails};

/// Returns a site whose first machine has the project, with a backup.
fn backed_up_site(
    scratch: &std::path::Path,
    target: &std::path::Path,
    names: &[&str],
) -> anyhow::Result<Site> {
    let site = Site::new(scratch, names)?;
    site.init(0..1, "")?;
    site.deploy()?;
    site.run(0, &format!("clusterctl backups enable {target:?}"))?;
    Ok(site)
}

fn in_one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn after_down_with_volumes_a_restore_needs_no_up_and_an_up_says_that_backups_exist() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let target = tempfile::tempdir_in("/var/tmp")?;
        let site = backed_up_site(scratch, target.path(), &["only"])?;

        site.run(0, "clusterctl compose protect")?;
        assert_fails(
            site.run(0, "clusterctl compose down -v"),
            "nothing was deleted. If you mean it, add --override-protection",
        );
        site.run(0, "clusterctl compose protect --off; clusterctl compose down -v")?;

        site.run(0, "clusterctl backups restore /shop")?;
        let said = site.run(0, "clusterctl compose up")?;
        assert!(!said.contains("starts empty"), "{said}");
        assert_eq!(site.exec(0, "cat /data/rows /wal/1")?, "first\nlog\n");
        let status = site.run(0, "clusterctl status")?;
        assert!(status.contains("volumes without one: 1 (/shop/cache)"), "{status}");

        let said = in_one_line(&site.run(0, "clusterctl compose down -v; clusterctl compose up")?);
        assert!(site.exec(0, "cat /data/rows").is_err());
        let advice =
            said.split_once("/shop/data starts empty, but an earlier volume").context(said.clone())?.1;
        site.run(0, advice.split('`').nth(1).context("no command")?)?;
        assert_eq!(wait_until("the rows", || site.exec(0, "cat /data/rows"))?, "first\n");
        Ok(())
    })
}

#[test]
fn a_wipe_of_a_dead_machine_gives_up_no_volume_that_has_a_backup() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let target = tempfile::tempdir_in("/var/tmp")?;
        let mut site = backed_up_site(scratch, target.path(), &["old", "new"])?;
        let token = site.run(0, "clusterctl --output json tokens create agent")?;
        let token: serde_json::Value = serde_json::from_str(&token)?;
        let [old, new] = [0, 1].map(|machine| site.0.machines[machine].ip);
        site.run(1, &format!("clusterctl join {old} --token {}", token["token"]))?;
        site.run(
            0,
            &format!("clusterctl agents drain {old} --move-volumes; clusterctl agents resume {old}"),
        )?;
        wait_until("the copy that stays", || site.run(0, "clusterctl volumes copies | grep /shop/cache"))?;
        site.0.destroy(1)?;

        let remove = format!("clusterctl machines remove {new} --machine-is-off --yes --wipe");
        let refusal = in_one_line(&site.run(0, &remove).unwrap_err().root_cause().to_string());
        ensure!(
            refusal.contains("/shop/data and /shop/wal would start empty, so nothing was given up"),
            "{refusal}"
        );
        site.run(0, refusal.split('`').nth(1).context("no command")?)?;

        // The volume without a backup has left a copy behind when it moved.
        let refusal = in_one_line(&site.run(0, &remove).unwrap_err().root_cause().to_string());
        ensure!(
            refusal.contains("/shop/cache would start empty") && refusal.contains("volumes use"),
            "{refusal}"
        );
        let said = in_one_line(&site.run(0, &format!("{remove} --start-empty /shop/cache"))?);
        assert!(said.contains("/shop/cache starts empty, and its other copy stays"), "{said}");
        assert!(!said.contains("/shop/data starts empty"), "{said}");
        assert_eq!(wait_until("the rows", || site.exec(0, "cat /data/rows /wal/1"))?, "first\nlog\n");
        Ok(())
    })
}
