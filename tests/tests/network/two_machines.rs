//! The network and the ingresses of two machines follow the leader's differences.

use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;

use super::*;

#[test]
fn names_rules_flows_and_ingresses_follow_a_task_to_the_other_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.machines.truncate(2);
        cluster.start_master(0)?;
        // The second machine serves only published ports.
        cluster.start_agent(1)?;
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start_agent(0)?;
        build_image(&[])?;
        cluster.wait_for_agents(2)?;
        cluster.request_ok("POST", "/v1/network/enable", &json!({}))?;
        cluster.run(&["images", "push", IMAGE])?;

        let mut db = server("/shop/db");
        db["constraints"] = json!([["hostname", "IS", "m2"]]);
        db["container"]["portMappings"] = json!([{"containerPort": 5432}]);
        db["routes"] = json!([{"tcpPort": 7000, "publish": "all"}]);
        db["taskKillDelaySeconds"] = json!(0);
        deploy(&cluster, &[db])?;
        let mut web = server("/shop/web");
        web["constraints"] = json!([["hostname", "IS", "m1"]]);
        web["args"] = json!(["peer", "poll", "udp", format!("{}:5432", address_of(&cluster, "/shop/db")?)]);
        deploy(&cluster, &[web])?;
        let first = wait_for_all_paths(&cluster)?;

        cluster.request_ok("PUT", "/v2/apps/shop/db", &json!({"constraints": [["hostname", "IS", "m1"]]}))?;
        settle(&cluster)?;
        assert_ne!(wait_for_all_paths(&cluster)?, first);
        // A transaction that fails is repaired by writing all rules, which the answers would not show.
        for machine in &cluster.machines {
            let log = std::fs::read_to_string(machine.disk.with_extension("agent.log"))?;
            assert!(!log.contains("could not be set up") && !log.contains("unreadable"), "{log}");
        }
        Ok(())
    })
}

/// Waits until the only task of `/shop/db` answers at its names, on a UDP flow and through both ingresses. Returns its id.
fn wait_for_all_paths(cluster: &SeparateMachines) -> anyhow::Result<String> {
    wait_until("answers of the current task", || {
        let tasks = cluster.app("/shop/db")?["tasks"].take();
        let task = tasks[0]["id"].as_str().filter(|_| tasks[1].is_null()).context("not one task")?;
        let mut answers = vec![cluster.run(&["logs", "/shop/web"])?];
        for name in ["db:5432", "tasks.db:5432"] {
            answers.push(cluster.run(&["exec", "/shop/web", "--", "peer", "ask", name])?);
        }
        for machine in &cluster.machines {
            let address = format!("{}:7000", machine.ip);
            answers.push(output(Command::new(programs_dir()?.join("peer")).args(["ask", &address]))?);
        }
        ensure!(answers.iter().all(|answer| answer.contains(task)), "{task}: {answers:?}");
        Ok(task.to_owned())
    })
}
