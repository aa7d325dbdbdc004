//! Tests of the directories of machines in backups, archives, moves and mirrors.

use super::*;

/// `/var/lib/shop` is on the file system of the agent, and `/srv` is not.
const PROJECT: &str = r#"
name: shop
x-service: &service
  image: gantry-test/backups
  command: [sleep, "1000"]
  network_mode: none
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 0s}}
services:
  db: {<<: *service, volumes: ["/var/lib/shop/db:/data", "files:/files"]}
  reader: {<<: *service, volumes: ["/var/lib/shop/db/inner:/inner:ro"]}
volumes:
  files: {driver_opts: {type: none, o: bind, device: /srv/link}}
"#;

const ODD_PROJECT: &str = r#"
name: odd
x-service: &service {image: gantry-test/backups, command: [sleep, "1000"], network_mode: none, stop_grace_period: 0s}
services:
  one:
    <<: *service
    deploy: {update_config: {monitor: 0s}}
    volumes: ["/srv/file:/file", "/tmp:/scratch", "/dev/null:/null", "kept:/kept", "other:/other"]
  each: {<<: *service, deploy: {mode: global, update_config: {monitor: 0s}}, volumes: ["/srv/each:/each"]}
volumes: {kept: {}, other: {driver_opts: {type: tmpfs, device: tmpfs}}}
"#;

const ANCHOR: &str = "/shop/host.var--lib--shop--db";

impl Site {
    fn with_host_paths(scratch: &Path, names: &[&str], members: usize) -> anyhow::Result<Self> {
        let site = Self::new(scratch, names)?;
        for machine in 0..names.len() {
            site.run(machine, "mount -t tmpfs disk /srv")?;
        }
        site.init(0..members, "")?;
        fs::remove_file("/run/docker.sock")?;
        std::os::unix::fs::symlink(site.0.machines[0].docker_socket(), "/run/docker.sock")?;
        let programs = ["sh", "sleep", "cat", "sqlite3"].map(|name| docker::which(name).unwrap());
        docker::create_image_of_programs("gantry-test/backups:latest", &programs)?;
        site.run(
            0,
            "mkdir -p /var/lib/shop/db/inner /srv/files; ln -s files /srv/link; echo a > /srv/files/a",
        )?;
        Ok(site)
    }

    fn up(&self, project: &str) -> anyhow::Result<()> {
        fs::write(self.0.machines[0].disk.join("compose.yaml"), project)?;
        self.run(0, "clusterctl compose up --push --grant").map(drop)
    }

    fn sql(&self, machine: usize, statement: &str) -> anyhow::Result<String> {
        self.run(machine, &format!("clusterctl exec /shop/db -- sqlite3 /data/orders.db '{statement}'"))
    }

    /// Waits until the database has these orders, and checks that they and the files are at the paths of a machine.
    fn assert_orders(&self, machine: usize, orders: &str) -> anyhow::Result<()> {
        const QUERY: &str = "select group_concat(id) from orders";
        let status =
            || self.run(machine, "clusterctl volumes; clusterctl status || true").unwrap_or_default();
        let found = wait_until("the database", || self.sql(machine, QUERY)).with_context(status)?;
        assert_eq!(found.trim(), orders);
        let at_paths =
            self.run(machine, &format!("sqlite3 /var/lib/shop/db/orders.db '{QUERY}'; cat /srv/link/a"))?;
        assert_eq!(at_paths, format!("{orders}\na\n"));
        Ok(())
    }
}

#[test]
fn a_host_path_is_saved_and_restored_and_what_cannot_be_is_listed() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let directory = tempfile::tempdir_in("/var/tmp")?;
        let target = directory.path().display();
        let mut site = Site::with_host_paths(scratch, &["old", "new"], 1)?;
        site.run(0, "echo setting > /srv/file")?;
        site.up(ODD_PROJECT)?;
        site.up(PROJECT)?;
        site.sql(0, "create table orders (id); insert into orders values (1)")?;

        let listed = site.run(0, &format!("clusterctl backups enable {target}"))?;
        let listed = listed.split_whitespace().collect::<Vec<_>>().join(" ");
        for place in ["/srv/file", "/tmp", "/dev/null", "odd_other", "/srv/each"] {
            assert!(listed.contains(&format!("{place} has no backup")), "{place}: {listed}");
        }
        let status = site.run(0, "clusterctl status")?;
        assert!(status.contains("without one: 4 ("), "{status}");
        assert_fails(
            site.run(0, "clusterctl volumes backup /odd/host.srv--file file.tar"),
            "not a directory",
        );
        site.run(0, "clusterctl backups restore /odd; clusterctl compose -p odd down -v")?;
        site.run(
            0,
            "for it in srv--file tmp; do clusterctl volumes remove /odd/host.$it; done; test -s /srv/file",
        )?;

        site.sql(0, "insert into orders values (2)")?;
        site.run(0, &format!("clusterctl volumes backup {ANCHOR} two.tar --snapshot; rm /srv/files/a"))?;
        site.run(0, &format!("clusterctl backups restore {ANCHOR} --into /scratch/db"))?;
        site.run(0, "clusterctl volumes backup /scratch/db - | tar -t db/orders.db")?;
        assert_eq!(site.sql(0, "select count(*) from orders")?, "2\n");

        site.run(0, "clusterctl backups restore /shop")?;
        site.assert_orders(0, "1")?;
        let set_aside = "for it in $(find /var/lib/gantry-agent -name orders.db); do sqlite3 $it 'select max(id) from orders'; done";
        assert!(site.run(0, set_aside)?.contains('2'));
        site.run(0, &format!("clusterctl volumes restore {ANCHOR} two.tar"))?;
        site.assert_orders(0, "1,2")?;

        let empty = "mkdir host.var--lib--shop--db; tar -cf empty.tar host.var--lib--shop--db";
        assert_fails(
            site.run(0, &format!("{empty}; clusterctl volumes restore {ANCHOR} empty.tar")),
            "has no file",
        );
        site.run(0, "clusterctl compose down -v; clusterctl backups run; rm -r /var/lib/shop")?;
        site.run(0, "clusterctl backups restore /shop; test -s /var/lib/shop/db/orders.db")?;
        site.up(PROJECT)?;
        site.assert_orders(0, "1,2")?;
        site.run(0, "clusterctl backups run")?;

        site.0.destroy(0)?;
        site.init(1..2, &format!("--restore {target}"))?;
        site.assert_orders(1, "1,2")
    })
}

#[test]
fn a_host_path_moves_and_fails_over_with_its_data() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let site = Site::with_host_paths(scratch, &["one", "two"], 2)?;
        let other = site.0.machines[1].ip;
        site.up(PROJECT)?;
        site.sql(0, "create table orders (id); insert into orders values (1)")?;

        site.run(0, &format!("clusterctl volumes move {ANCHOR} --to {other}"))?;
        site.assert_orders(1, "1")?;
        site.run(0, "test -s /var/lib/shop/db/orders.db")?;
        let left = wait_until("the copy that was left", || {
            let listed = site.run(0, "clusterctl volumes")?;
            let row = listed.lines().find(|line| line.starts_with("copy-") && line.contains(ANCHOR));
            row.and_then(|row| row.split(' ').next()).map(str::to_owned).with_context(|| listed.clone())
        })?;
        site.run(
            0,
            &format!("clusterctl volumes backup {left} left.tar; tar -tf left.tar | grep orders.db"),
        )?;

        site.sql(0, "insert into orders values (2)")?;
        site.run(0, &format!("clusterctl volumes mirror {ANCHOR}"))?;
        wait_until("a mirror", || {
            let forecast = site.run(0, &format!("clusterctl machines forecast {other}"))?;
            ensure!(forecast.contains("fail over") && !forecast.contains("no mirror"), "{forecast}");
            Ok(())
        })?;
        site.run(0, &format!("clusterctl volumes failover {ANCHOR} --yes --force"))?;
        site.assert_orders(0, "1,2")
    })
}

#[test]
fn a_sparse_file_is_restored_and_moved_to_a_disk_that_is_smaller_than_its_length() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let directory = tempfile::tempdir_in("/var/tmp")?;
        let site = Site::new(scratch, &["one", "two"])?;
        for machine in 0..2 {
            site.run(
                machine,
                "mkdir /var/lib/gantry-agent; mount -t tmpfs -o size=150m,mode=755 disk /var/lib/gantry-agent",
            )?;
        }
        site.init(0..2, "")?;
        let app = r#"{"id": "/db", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32,
            "container": {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]}}"#;
        fs::write(site.0.machines[0].disk.join("db.json"), app)?;
        site.run(0, "clusterctl deploy db.json")?;
        let inside = |script: &str| site.run(0, &format!("clusterctl exec /db -- sh -ec '{script}'"));
        // A page in each MiB.
        inside("for size in $(seq 200); do echo row >> data/map; truncate -s ${size}M data/map; done")?;

        site.run(0, &format!("clusterctl backups enable {}", directory.path().display()))?;
        inside("rm data/map")?;
        site.run(0, "clusterctl backups restore /db; clusterctl volumes move /db")?;
        assert_eq!(inside("head -c 4 data/map; stat -c %s data/map")?, "row\n209715200\n");
        Ok(())
    })
}
