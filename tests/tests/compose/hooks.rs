//! `post_start`, `pre_stop`, `label_file`, and the `mode` of a secret.

use std::fs;

use anyhow::ensure;
use gantry_tests::{in_namespace, start_engine};
use harness::{ProcessCluster, RestClient, packages, wait_until};

use super::{failing, succeeding};
use crate::documentation::import_busybox;

/// The program and its hooks note in one file what happens.
const PROJECT: &str = r#"
services:
  web:
    image: gantry-test/box
    pull_policy: never
    command: [sh, -c, 'trap "echo signal >>/out/log; exit" TERM; while :; do sleep 0.1; done']
    restart: always
    network_mode: none
    label_file: labels
    volumes: ['OUT:/out']
    deploy: {update_config: {monitor: 1s}}
    post_start:
      - command: [sh, -c, 'echo started $$WORD in $$PWD >>/out/log']
        working_dir: /tmp
        environment: {WORD: well}
      - command: sh -c '${THEN:-true}'
    pre_stop:
      - command: [sh, -c, 'sleep 1; echo stopping >>/out/log']
"#;

/// A first task that writes to its volume, and whose hook never ends.
const STUCK: &str = r#"
services:
  db:
    image: gantry-test/box
    pull_policy: never
    user: '70:71'
    command: [sh, -c, 'trap "echo signal >>/data/log; exit" TERM; echo start >>/data/log; while :; do sleep 0.1; done']
    restart: always
    network_mode: none
    volumes: ['data:/data', 'OUT:/out']
    secrets: [{source: key, mode: 0400}, {source: key, target: shared, mode: 0440, uid: '5'}]
    deploy: {update_config: {monitor: 1s}}
    post_start:
      - command: [sh, -c, 'until [ -s /data/log ]; do sleep 0.1; done; touch /out/hook; ${THEN:-true}']
        user: '0'
volumes: {data: {}}
secrets: {key: {environment: KEY}}
"#;

#[test]
fn hooks_run_after_each_start_and_before_the_signal_and_can_fail_a_release() -> anyhow::Result<()> {
    packages::ensure_programs(&[("busybox", "busybox-static")])?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let _image = import_busybox("gantry-test/box:latest")?;
        let cluster = ProcessCluster::new()?;
        let _daemons = cluster.start("docker")?;
        let (shop, out) = (scratch.join("shop"), scratch.join("out"));
        fs::create_dir(&shop)?;
        fs::write(shop.join("compose.yaml"), PROJECT.replace("OUT", &out.to_string_lossy()))?;
        fs::write(shop.join("labels"), "team=cart\n")?;
        let compose = |verb: &str| {
            let mut command = cluster.clusterctl(&["compose", verb])?;
            command.current_dir(&shop);
            anyhow::Ok(command)
        };

        succeeding(&mut compose("up")?)?;
        assert_eq!(cluster.app("/shop/web")?["labels"]["team"], "cart");
        succeeding(&mut compose("restart")?)?;
        let log = fs::read_to_string(out.join("log"))?;
        assert_eq!(log, "started well in /tmp\nstopping\nsignal\nstarted well in /tmp\n");

        let printed = failing(compose("up")?.env("THEN", "echo no table; exit 4"))?;
        assert!(printed.contains("its postStart hook exited with status 4: no table"), "{printed}");

        wait_until("the CA", || succeeding(&mut cluster.clusterctl(&["ca", "init"])?))?;
        fs::write(shop.join("stuck.yaml"), STUCK.replace("OUT", &out.to_string_lossy()))?;
        let stuck = |words: &[&str], then: &str| {
            let mut command =
                cluster.clusterctl(&[&["compose", "-p", "stuck", "-f", "stuck.yaml"], words].concat())?;
            succeeding(command.current_dir(&shop).env("KEY", "open").env("THEN", then))
        };
        stuck(&["up", "--no-wait"], "sleep 1000")?;
        wait_until("the hook", || {
            ensure!(out.join("hook").exists(), "it has not begun: {}", cluster.get("/v1/status")?);
            Ok(())
        })?;
        stuck(&["up"], "true")?;
        let script = "cat /data/log; stat -c '%a %u:%g' /run/secrets/key /run/secrets/shared";
        let printed = stuck(&["exec", "-T", "db", "sh", "-c", script], "true")?;
        assert!(printed.contains("start\nsignal\nstart\n400 70:71\n440 5:71\n"), "{printed}");
        Ok(())
    })
}
