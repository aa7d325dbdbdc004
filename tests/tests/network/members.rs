//! A Compose service with members on three machines. Its primary is the member whose volume has the file `primary`.

use std::fs;

use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{Daemon, dns_query, packages};

use super::*;

const PROJECT: &str = "name: shop
x-peer: &peer {image: 'gantry-test/peer:latest', restart: always, stop_grace_period: 0s}
services:
  db:
    <<: *peer
    command: [busybox, sh, -c, 'exec peer serve 5432 $$GANTRY_MEMBER']
    ports: ['7000:5432']
    volumes: ['data:/data']
    x-members: 3
    x-primary-check: {test: [CMD, busybox, test, -e, /data/primary]}
  web: {<<: *peer, command: peer serve 80 web, x-machines: m1}
volumes: {data: }
";

#[test]
fn all_paths_follow_the_primary_and_members_keep_their_majority_and_data() -> anyhow::Result<()> {
    packages::ensure_programs(&[("busybox", "busybox-static")])?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        build_image(&[docker::which("busybox").context("no busybox")?])?;
        cluster.run(&["images", "push", IMAGE])?;
        cluster.run(&["network", "enable"])?;
        let file = scratch.join("compose.yaml");
        let command = |line: &str| {
            let mut command = cluster.clusterctl(&Vec::from_iter(line.split(' ')))?;
            command.env("COMPOSE_FILE", &file);
            anyhow::Ok(command)
        };
        let run = |line: &str| output(&mut command(line)?);
        let peer = |verb: &str, address: &str| {
            let mut peer = Command::new(programs_dir()?.join("peer"));
            peer.args([verb, address]);
            anyhow::Ok(peer)
        };
        let ask = |name: &str| answering(run(&format!("compose exec -T web peer ask {name}:5432")));
        fs::write(&file, PROJECT)?;
        run("compose up")?;
        wait_for_problem(&cluster, "passes its primary check, which runs a command")?;
        wait_for("the names of members", || Ok([ask("db-1")?, ask("shop-db-3")?] == ["db-1", "db-3"]))?;
        assert!(ask("db").unwrap_err().to_string().contains("refused"));

        let _forward =
            Daemon::start(&mut command("forward /shop/db 7001:5432")?, &scratch.join("forward.log"))?;
        let mut outside =
            Vec::from_iter(cluster.machines.iter().map(|machine| format!("{}:7000", machine.ip)));
        outside.push("127.0.0.1:7001".to_owned());
        let promote = |number: u32| {
            run(&format!("compose exec -T --index {number} db busybox touch /data/primary"))?;
            wait_until("the new primary on all paths", || {
                let mut answers = vec![
                    ask("db")?,
                    ask(&dns_query::address(cluster.machines[0].addresses().dns, "db-shop.marathon.mesos")?
                        .to_string())?,
                ];
                for address in &outside {
                    answers.push(answering(output(&mut peer("ask", address)?))?);
                }
                ensure!(answers.iter().all(|answer| *answer == format!("db-{number}")), "{answers:?}");
                Ok(())
            })
        };
        promote(2)?;
        let mut waiting = Vec::new();
        for client in outside
            .iter()
            .map(|address| peer("wait", address))
            .chain([command("compose exec -T web peer wait db:5432")])
        {
            let client = Daemon::start(&mut client?, &scratch.join(format!("client{}.log", waiting.len())))?;
            wait_for("a connection", || Ok(client.last_lines().contains("connected")))?;
            waiting.push(client);
        }
        promote(3)?;
        for client in &waiting {
            wait_for("the end of a connection", || Ok(client.last_lines().contains("ended")))?;
        }
        assert!(
            run("compose ps")?.contains("primary on m")
                && run("status /shop/db")?.contains("RUNNING, primary")
        );

        fs::write(&file, PROJECT.replace("x-members: 3", "x-members: 1"))?;
        for line in ["compose up", "scale /shop/db 1 --force"] {
            let error = run(line).unwrap_err().to_string();
            assert!(error.contains("would be left with 1 of 3 members"), "{error}");
        }
        assert!(run("agents drain m2 --detach")?.contains("The other members can spare it"));
        run("agents drain m2 --deadline 0s")?;
        assert!(run("agents drain m3 --deadline 0s --detach")?.contains("only 2 of 3 members serve"));
        run("agents drain m3 --force")?;
        wait_for_problem(&cluster, "which is no majority")?;
        ["agents resume m2", "agents resume m3", "compose down"]
            .iter()
            .try_for_each(|line| run(line).map(drop))?;
        assert!(cluster.tasks()?.is_empty());
        fs::write(&file, PROJECT.replace("x-members", "scale"))?;
        assert!(run("compose up").unwrap_err().to_string().contains("its members have data"));
        fs::write(&file, PROJECT)?;
        run("compose up")?;
        run("compose exec -T --index 3 db busybox test -e /data/primary")?;
        run("compose run -T db busybox test ! -e /data")?;
        run("compose down -v")?;
        wait_for("the deletion", || Ok(!run("volumes")?.contains("/shop/db")))?;

        run("compose up")?;
        run("compose exec -T --index 1 db busybox touch /data/primary")?;
        let (db, web) = PROJECT.find("  db:").zip(PROJECT.find("  web:")).context("no db")?;
        fs::write(&file, [&PROJECT[..db], &PROJECT[web..]].concat())?;
        run("compose up --remove-orphans")?;
        assert_eq!(cluster.tasks()?.len(), 1);
        wait_for("the data that is set aside", || {
            let api::VolumeCopyList { copies } = cluster.read("/v1/volume-copies")?;
            Ok(copies.iter().any(|copy| copy.expires_at.is_none()))
        })?;
        fs::write(&file, PROJECT)?;
        assert!(run("compose up").unwrap_err().to_string().contains("earlier members have left data"));
        Ok(())
    })
}
