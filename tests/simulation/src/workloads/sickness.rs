//! I78 and I5: a service is scaled and gets canaries while some of its tasks fail their checks, or are killed. The checks of the
//! leader's decisions judge what it stops. Among the random clients, all of that seldom happens at once.

use serde_json::json;
use spec::features::Features;
use state::testing::cluster::id;
use state::{Command, Deploy, KillReason};

use super::{Checked, World};

const APP: &str = "/api";
const ROUNDS: u32 = 24;

fn release(world: &mut World<'_>, version: u32, instances: u32) -> Checked {
    let check = json!({"protocol": "COMMAND", "command": {"value": "true"}, "delaySeconds": 0, "intervalSeconds": 1,
        "timeoutSeconds": 1, "maxConsecutiveFailures": 100});
    let fields = json!({"id": APP, "cmd": format!("api {version}"), "cpus": 0.1, "mem": 32, "instances": instances, "portDefinitions": [],
        "healthChecks": [check], "taskKillDelaySeconds": 0,
        "upgradeStrategy": {"canary": 1, "canarySeconds": 6, "minHealthySeconds": 1}});
    let app = spec::app::create(&fields, &Features::default()).expect("a valid app");
    let change = world.change(vec![app]);
    world.run(Command::Deploy(change)).map(drop)
}

/// Runs in a third of the clusters, and leaves them without apps.
pub(super) fn run(world: &mut World<'_>) -> Checked {
    let mut rng = fastrand::Rng::with_seed(world.cluster.seed);
    if rng.u8(..3) != 2 {
        return Ok(());
    }
    let (mut version, mut instances) = (0, 3);
    release(world, version, instances)?;
    world.pass(6_000)?;

    for _ in 0..ROUNDS {
        if rng.u8(..3) == 0 {
            let task = world.state().tasks.keys().nth(rng.usize(..3)).cloned();
            world.run(Command::KillTasks {
                tasks: Vec::from_iter(task),
                wipe: false,
                reason: KillReason::Requested,
            })?;
        }
        if rng.bool() {
            version += 1;
        } else {
            instances = rng.u32(1..=5);
        }
        release(world, version, instances)?;

        world.pass(rng.u64(..6_000))?;
        for machine in &mut world.cluster.machines {
            machine.sicken_containers(&mut world.cluster.bus);
        }
        world.pass(2_000)?;
    }

    let removal = Deploy { remove: vec![id(APP)], ..world.change(Vec::new()) };
    world.run(Command::Deploy(removal))?;
    world.expect(60_000, "I78", "the service is gone", |world| world.state().tasks.is_empty())
}
