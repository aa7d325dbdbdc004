//! Services that reserve nothing, on three machines whose containers have 1,000 MiB together.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{RestClient, programs_dir, wait_until};

use super::{says, shell};

/// 55 % of all memory.
const SIZES: [u64; 12] = [100, 175, 110, 165, 120, 155, 125, 150, 130, 145, 135, 140];

/// The control group of a machine's containers.
struct Limit(PathBuf);

impl Limit {
    fn new(name: &str) -> anyhow::Result<Self> {
        let is_v1 = Path::new("/sys/fs/cgroup/memory").exists();
        let (root, file) = if is_v1 {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            ("/sys/fs/cgroup", "memory.max")
        };
        let limit = Self(Path::new(root).join(name));
        fs::create_dir(&limit.0)?;
        fs::write(limit.0.join(file), "1000M")?;
        Ok(limit)
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        let name = self.0.file_name().unwrap_or_default().display();
        let _ = shell(
            &mut Command::new("sh"),
            &format!("find /sys/fs/cgroup/{name} /sys/fs/cgroup/*/{name} -depth -type d -delete"),
        );
    }
}

#[test]
fn the_fullest_machine_is_lost_and_all_return_and_status_says_beforehand_what_would_not_fit()
-> anyhow::Result<()> {
    in_namespace(|scratch| {
        let names = [1, 2, 3].map(|number| format!("gantry-test-{}-{number}", fastrand::u32(..)));
        let _limits = names.iter().map(|name| Limit::new(name)).collect::<anyhow::Result<Vec<_>>>()?;
        let mut cluster = SeparateMachines::new(scratch)?;
        let actor = programs_dir()?.join("actor");
        shell(
            Command::new("sh").current_dir(scratch),
            &format!("strip {} -o actor; tar -c actor | docker import - actor:1", actor.display()),
        )?;
        for (machine, name) in cluster.machines.iter_mut().zip(&names) {
            machine.engine_args = vec![format!("--cgroup-parent=/{name}")];
            machine.restart_engine()?;
        }
        cluster.agent_args.push("--mem=1000".to_owned());
        cluster.start()?;
        cluster.run(&["network", "enable"])?;
        let up = |number: usize, size: u64| {
            let service = format!(
                "{{image: 'actor:1', restart: always, init: true, command: [/actor, hold, '{size}', sleep]}}"
            );
            fs::write(scratch.join("compose.yaml"), format!("services:\n  app: {service}\n"))?;
            cluster.run(&["compose", "-p", &format!("p{number}"), "up", "--detach"])
        };
        for (number, size) in SIZES.into_iter().enumerate() {
            up(number, size)?;
        }
        says(&cluster, &["status", "/p11/app"], "each task counts as")?;
        for number in 12..15 {
            up(number, 250)?;
            says(&cluster, &["status", &format!("/p{number}/app")], "each task counts as")?;
        }
        print!("{}", says(&cluster, &["status"], "would not fit")?);
        print!("{}", says(&cluster, &["machines", "forecast"], "does not fit: it needs")?);
        cluster.run(&["remove", "--group", "/p12", "/p13", "/p14"])?;

        let list: api::MachineList = serde_json::from_value(cluster.get("/v1/machines")?)?;
        let (fullest, machine) =
            list.machines.iter().enumerate().max_by_key(|(_, it)| it.expected_mem).context("no machine")?;
        cluster.run(&["masters", "transfer", &machine.name])?;
        cluster.destroy(fullest)?;
        wait_until("all services", || {
            let tasks = cluster.run(&["tasks"])?;
            ensure!(
                tasks
                    .lines()
                    .filter(|line| line.contains("RUNNING") && !line.contains(&machine.name))
                    .count()
                    == 12,
                "{tasks}"
            );
            Ok(())
        })?;
        std::thread::sleep(std::time::Duration::from_secs(10));
        print!("{}", cluster.run(&["machines"])?);
        let script = "docker ps -aq | xargs docker inspect -f '{{.State.OOMKilled}} {{.State.Running}}'; docker events --since 1h --until 0s -f event=oom";
        let mut states = String::new();
        for survivor in cluster.machines.iter().filter(|it| it.name != machine.name) {
            states += &shell(&mut survivor.command("sh"), script)?;
        }
        assert_eq!(states, "false true\n".repeat(12));
        Ok(())
    })
}
