//! Folders and named volumes under the strict policy: no write is lost, on either side.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use gantry_tests::machines::SeparateMachines;
use gantry_tests::{in_namespace, start_engine};
use harness::{DevCluster, DevOptions, RestClient, docker, programs_dir, wait_until};
use serde_json::json;

use super::applications::FLASK;
use super::{failing, reference, replaced_by, succeeding};

pub(super) const SERVICE: &str = "image: gantry-test/shell, command: sleep 1000, network_mode: none, stop_grace_period: 0s, \
                       deploy: {update_config: {monitor: 0s}}";

pub(super) struct Checkout<'a> {
    pub cluster: &'a DevCluster,
    pub directory: &'a Path,
}

impl Checkout<'_> {
    fn declare(&self, services: &[(&str, &str)], volumes: &str) -> anyhow::Result<()> {
        let services =
            services.iter().map(|(name, mounts)| format!("{name}: {{{SERVICE}, volumes: [{mounts}]}}"));
        let text = format!(
            "name: shop\nservices: {{{}}}\nvolumes: {{{volumes}}}",
            Vec::from_iter(services).join(", ")
        );
        fs::create_dir_all(self.directory)?;
        Ok(fs::write(self.directory.join("compose.yaml"), text)?)
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.clusterctl(&Vec::from_iter(line.split(' ')));
        command.current_dir(self.directory);
        command
    }

    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        succeeding(&mut self.command(line))
    }

    pub fn refuses(&self, line: &str, reason: &str) -> anyhow::Result<()> {
        let refusal = failing(&mut self.command(line))?;
        anyhow::ensure!(refusal.contains(reason) && refusal.contains("nothing was changed"), "{refusal}");
        Ok(())
    }

    pub fn here(&self, script: &str) -> anyhow::Result<String> {
        let script = format!(
            "commit() {{ git add -A; git -c user.name=a -c user.email=a@b commit -qm \"$1\"; }}; {script}"
        );
        succeeding(Command::new("sh").args(["-ec", &script]).current_dir(self.directory))
    }

    pub fn there(&self, app: &str, script: &str) -> anyhow::Result<String> {
        let text = succeeding(&mut self.cluster.clusterctl(&["exec", app, "--", "sh", "-ec", script]))?;
        Ok(Vec::from_iter(text.split_whitespace()).join(" "))
    }
}

pub(super) fn with_checkout(test: impl FnOnce(Checkout<'_>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let programs = ["sh", "cat", "sleep", "stat", "sqlite3"]
            .into_iter()
            .map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(
            "gantry-test/shell",
            &programs.collect::<anyhow::Result<Vec<_>>>()?,
        )?;
        let options = DevOptions { runtime: "docker", http: 8080, ..DevOptions::default() };
        let cluster = DevCluster::start(&programs_dir()?, scratch, &options)?;
        succeeding(&mut cluster.clusterctl(&["policies", "set", "/", "--strict"]))?;
        test(Checkout { cluster: &cluster, directory: &scratch.join("shop") })
    })
}

#[test]
fn a_folder_keeps_the_writes_of_tasks_and_gets_local_edits() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let app = ("app", "./etc/app:/c");
        shop.declare(&[app], "")?;
        shop.here("mkdir -p etc/app/sub; cd etc/app; for f in a b c sub/s; do echo old >$f; done; chown -R 33 .; chmod 750 .; touch -d @9 a")?;
        shop.here("git init -q; commit first")?;
        assert!(shop.run("compose up")?.contains("app (./etc/app)"));
        assert_eq!(
            shop.there("/shop/app", "stat -c '%u %a' /c; stat -c %Y /c/a; echo task >/c/a")?,
            "33 750 9"
        );

        let files = || shop.there("/shop/app", "cat /c/?");
        shop.here("cd etc/app; echo mine >a; echo edit >b; rm c; echo new >d")?;
        shop.refuses("compose up", "./etc/app/d, which git does not track")?;
        shop.here("commit second")?;
        shop.refuses("compose up", "--keep-cluster ./etc/app/a")?;
        assert_eq!(files()?, "task old old");
        assert_eq!(
            replaced_by(shop.cluster, || shop.run("compose up --keep-cluster etc/app/a"))?,
            ["/shop/app"]
        );
        assert_eq!(files()?, "task edit new");

        let colleague = Checkout { directory: &shop.directory.with_file_name("other"), ..shop };
        colleague.declare(&[app], "")?;
        assert!(replaced_by(shop.cluster, || colleague.run("compose up"))?.is_empty());
        colleague.here("mkdir -p etc/app; echo theirs >etc/app/b")?;
        colleague.refuses("compose up", "./etc/app/b")?;
        colleague.run("compose up --keep-local etc")?;
        assert_eq!(shop.cluster.get("/v1/volume-copies")?["copies"], json!([]), "no task has written to it");

        shop.run("compose down -v")?;
        shop.declare(&[app, ("outer", "./etc:/e:ro"), ("inner", "./etc/app/sub:/s")], "")?;
        shop.run("compose up")?;
        shop.there("/shop/inner", "echo inner >>/s/s")?;
        assert_eq!(shop.there("/shop/outer", "cat /e/app/? /e/app/sub/s")?, "task theirs new old inner");
        Ok(())
    })
}

/// A service that keeps a database open, so that what is written to it stays in its log.
fn holder_of(database: &str, mount: &str) -> String {
    let command = format!("(echo 'select count(*) from orders;'; sleep 1000) | sqlite3 {database}");
    let service = SERVICE.replace("sleep 1000", &json!(["sh", "-c", command]).to_string());
    format!("name: shop\nservices: {{app: {{{service}, volumes: ['{mount}']}}}}")
}

const NEW_DATABASE: &str = "'pragma journal_mode=wal; create table orders(x)'";
const ORDERS: &str = "'select group_concat(x) from orders'";

/// Fetches the only copy that is set aside, and returns the orders in its database.
fn orders_set_aside(shop: &Checkout<'_>, database: &str) -> anyhow::Result<String> {
    let copy = wait_until("the copy", || {
        let copies = shop.cluster.get("/v1/volume-copies")?;
        Ok(copies["copies"][0]["id"].as_str().context("no copy")?.to_owned())
    })?;
    wait_until("the notice", || {
        let (_, status) = super::outcome(&mut shop.command("status"))?;
        anyhow::ensure!(status.contains("`compose up` has replaced app.db"), "{status}");
        Ok(())
    })?;
    shop.run(&format!("volumes backup {copy} ../kept.tar"))?;
    shop.here(&format!("cd ..; tar -xf kept.tar; sqlite3 {database} {ORDERS}"))
}

#[test]
fn a_local_database_replaces_that_of_production_only_on_request_and_the_old_one_is_kept() -> anyhow::Result<()>
{
    with_checkout(|shop| {
        fs::create_dir_all(shop.directory.join("data"))?;
        fs::write(shop.directory.join("compose.yaml"), holder_of("/d/app.db", "./data:/d"))?;
        shop.here(&format!("sqlite3 data/app.db {NEW_DATABASE}"))?;
        shop.run("compose up")?;
        wait_until("the open database", || shop.there("/shop/app", "stat /d/app.db-wal"))?;
        shop.there("/shop/app", "sqlite3 /d/app.db \"insert into orders values('real')\"")?;
        let orders = || shop.there("/shop/app", &format!("sqlite3 /d/app.db {ORDERS} 'pragma quick_check'"));

        // Without a repository, in one that does not know the folder, and in one that ignores it.
        for change in ["true", "git init -q", "echo data >.gitignore; commit first"] {
            shop.here(&format!("{change}; sqlite3 data/app.db \"insert into orders values('test')\""))?;
            assert!(shop.run("compose up")?.contains("./data/app.db stays local"));
            assert_eq!(orders()?, "real ok");
        }

        // The cluster's file is still the one that was sent.
        shop.here("sqlite3 data/app.db 'delete from orders where rowid > 1'; git add -f data/app.db")?;
        shop.refuses("compose up", "--keep-local ./data/app.db")?;
        assert_eq!(orders()?, "real ok");
        assert!(shop.run("compose up --keep-local ./data/app.db")?.contains("is set aside"));
        assert_eq!(orders()?, "test ok");
        assert_eq!(orders_set_aside(&shop, "dir.data/app.db")?, "real\n");
        Ok(())
    })
}

#[test]
fn a_file_that_a_task_keeps_writing_is_replaced_after_its_last_write() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let script = "trap 'echo last >>/d/log; exit' TERM; while [ -e /d/busy ]; do echo more >>/d/log; sleep 0.05; done; \
                      trap exit TERM; sleep 1000 & wait";
        let command = json!(["sh", "-c", script]).to_string();
        let service = SERVICE.replace("sleep 1000", &command).replace("period: 0s", "period: 20s");
        fs::create_dir_all(shop.directory.join("data"))?;
        let file = format!("name: shop\nservices: {{app: {{{service}, volumes: ['./data:/d']}}}}");
        fs::write(shop.directory.join("compose.yaml"), file)?;
        shop.here("touch data/busy data/log; git init -q; commit first")?;
        shop.run("compose up")?;
        wait_until("a write", || shop.there("/shop/app", "[ -s /d/log ]"))?;

        shop.here("rm data/busy; echo mine >data/log; commit second")?;
        shop.run("compose up --keep-local ./data")?;
        assert_eq!(shop.there("/shop/app", "cat /d/log")?, "mine");
        let copy = wait_until("the copy", || {
            let copies = shop.cluster.get("/v1/volume-copies")?;
            Ok(copies["copies"][0]["id"].as_str().context("no copy")?.to_owned())
        })?;
        shop.run(&format!("volumes backup {copy} ../kept.tar"))?;
        assert_eq!(shop.here("tar -xOf ../kept.tar dir.data/log | tail -n 1")?.trim(), "last");
        Ok(())
    })
}

#[test]
fn an_edit_neither_loses_a_late_write_nor_is_undone_by_it() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let declare = |script: &str, replicas: u32| {
            let command = json!(["sh", "-c", format!("{script}; sleep 1000 & wait")]).to_string();
            let service = SERVICE.replace("sleep 1000", &command).replace("period: 0s", "period: 20s");
            let file = format!(
                "name: shop\nservices: {{app: {{{service}, scale: {replicas}, volumes: ['./data:/d']}}}}"
            );
            fs::write(shop.directory.join("compose.yaml"), file)
        };
        fs::create_dir_all(shop.directory.join("data"))?;
        declare("trap 'echo saved >/d/state; exit' TERM", 1)?;
        shop.here("echo old >data/state; echo old >data/log; git init -q; commit first")?;
        shop.run("compose up")?;
        shop.here("echo mine >data/state; commit second")?;
        shop.refuses("compose up", "--keep-local ./data/state")?;
        assert_eq!(shop.there("/shop/app", "cat /d/state")?, "saved");

        declare("trap exit TERM; exec 3>>/d/log", 2)?;
        shop.run("compose up --keep-local data/state")?;
        shop.here("echo mine >data/log; commit third")?;
        let said = failing(&mut shop.command("compose up"))?;
        assert!(said.contains("a task has log open for writing"), "{said}");
        shop.run("compose stop")?;
        shop.run("compose up")?;
        assert_eq!(shop.run("compose exec -T app cat /d/state /d/log")?, "mine\nmine\n");
        Ok(())
    })
}

#[test]
fn a_container_that_reads_the_input_of_a_loop_fails() -> anyhow::Result<()> {
    with_checkout(|shop| {
        fs::create_dir_all(shop.directory)?;
        let run_in_loop = |command: &str| {
            let run = shop.command(&format!("run --cpus 0.1 --image gantry-test/shell -- {command}"));
            let mut script = Command::new("sh");
            script.args(["-ec", "seq 2 | while read -r line; do \"$@\"; echo $line; done", "sh"]);
            script.arg(run.get_program()).args(run.get_args());
            script.envs(run.get_envs().filter_map(|(name, value)| Some((name, value?))));
            script
        };
        assert!(succeeding(&mut run_in_loop("sleep 1"))?.starts_with("1\n2\n"));
        let said = failing(&mut run_in_loop("cat"))?;
        assert!(said.contains("input is not passed on"), "{said}");
        Ok(())
    })
}

#[test]
fn a_service_does_not_go_from_a_host_path_with_data_to_an_empty_one() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let disk = tempfile::tempdir_in("/var/tmp")?;
        let disk = disk.path().display();
        shop.declare(&[("db", &format!("{disk}/db:/d"))], "")?;
        shop.run(&format!("policies set /shop --host-path {disk}"))?;
        shop.run("compose up")?;
        shop.there("/shop/db", "echo row >/d/f")?;

        shop.declare(&[("db", &format!("{disk}/db2:/d"))], "")?;
        let said = failing(&mut shop.command("compose up"))?;
        assert!(said.contains("would start with an empty /d") && said.contains("--start-empty"), "{said}");
        shop.here(&format!("cp -a {disk}/db {disk}/db2"))?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/db", "cat /d/f")?, "row");
        Ok(())
    })
}

#[test]
fn a_database_that_is_mounted_by_itself_stays_in_the_cluster_too() -> anyhow::Result<()> {
    with_checkout(|shop| {
        shop.declare(&[("app", "./app.db:/app.db")], "")?;
        shop.here(&format!(
            "sqlite3 app.db {NEW_DATABASE}; git init -q; echo app.db >.gitignore; commit first"
        ))?;
        shop.run("compose up")?;
        shop.there("/shop/app", "sqlite3 /app.db \"insert into orders values('real')\"")?;
        let orders = || shop.there("/shop/app", &format!("sqlite3 /app.db {ORDERS}"));

        shop.here("sqlite3 app.db \"insert into orders values('test')\"")?;
        shop.run("compose up")?;
        assert_eq!(orders()?, "real");
        shop.run("compose up --keep-local app.db")?;
        assert_eq!(orders()?, "test");
        assert_eq!(orders_set_aside(&shop, "file.app.db/app.db")?, "real\n");
        Ok(())
    })
}

#[test]
fn a_single_file_that_a_task_of_0_4_has_changed_stops_up_until_it_is_fetched() -> anyhow::Result<()> {
    with_checkout(|shop| {
        shop.declare(&[("app", "./db:/db, ./same:/same")], "")?;
        shop.here("echo old > db; echo same > same")?;
        let clusterctl = programs_dir()?.join("clusterctl");
        shop.here(&format!(
            "{} compose convert | sed '/keepChangedFiles/s/true/false/' > apps.json",
            clusterctl.display()
        ))?;
        shop.run("deploy apps.json")?;
        shop.there("/shop/app", "echo new > /db")?;
        shop.refuses("compose up", "its copy of /db")?;
        shop.run("compose cp app:/db db")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/app", "cat /db")?.trim(), "new");
        Ok(())
    })
}

#[test]
fn host_paths_keep_a_service_on_the_machine_with_their_data() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        docker::create_image_of_programs(
            "gantry-test/shell",
            &["sleep", "cat"].map(|name| docker::which(name).unwrap()),
        )?;
        for machine in &cluster.machines {
            let script = "mount -t tmpfs machine /srv; mkdir /srv/$0; echo $0 > /srv/$0/f";
            succeeding(machine.command("sh").args(["-ec", script, &machine.name]))?;
        }
        cluster.start()?;
        cluster.run(&["policies", "set", "/", "--strict"])?;
        let up = |more: &str| {
            let mounts = [
                ("reader", "'/srv/m2:/d:ro'".to_owned()),
                ("writer", format!("'/srv/m3:/d', 'data:/data', {more}")),
                ("fresh", "'/srv/new:/d'".to_owned()),
            ];
            let services =
                mounts.map(|(name, mounts)| format!("{name}: {{{SERVICE}, volumes: [{mounts}]}}")).join(", ");
            fs::write(
                scratch.join("compose.yaml"),
                format!("name: shop\nservices: {{{services}}}\nvolumes: {{data: {{}}}}"),
            )?;
            cluster.run(&["compose", "up", "--grant"])
        };
        up("")?;
        for (app, host) in [("/shop/reader", "m2"), ("/shop/writer", "m3")] {
            assert_eq!(cluster.run(&["exec", app, "--", "cat", "/d/f"])?.trim(), host);
        }
        assert_eq!(replaced_by(&cluster, || up(""))?, [""; 0]);
        cluster.run(&["volumes", "move", "/shop/data", "--to", "m2"])?;
        assert_eq!(cluster.run(&["exec", "/shop/writer", "--", "cat", "/d/f"])?.trim(), "m3");
        assert!(up("'/srv/m1:/other:ro'").unwrap_err().to_string().contains("has data on m1"));
        Ok(())
    })
}

#[test]
fn a_volume_of_docker_and_the_copy_of_a_task_are_not_left_behind() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let copy = "films:/m, {type: bind, source: ./conf, target: /c, x-persistent: false}";
        shop.declare(&[("app", copy)], "films: {name: media}")?;
        shop.here("mkdir conf; echo old >conf/f; docker run --rm --network none -v media:/m gantry-test/shell sh -c 'echo film >/m/f'")?;
        shop.refuses("compose up", "--take-over")?;
        shop.run("compose up --take-over")?;
        shop.there("/shop/app", "echo task >/c/f; echo more >>/m/f")?;

        shop.declare(&[("app", copy), ("new", "typo:/t")], "films: {name: media}, typo: {external: true}")?;
        shop.refuses("compose up", "has the external volume typo")?;

        shop.declare(&[("app", "films:/m, ./conf:/c")], "films: {name: media, external: true}")?;
        shop.refuses("compose up", "its copy of ./conf")?;
        shop.run("cp /shop/app:/c/. conf")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/app", "cat /m/f /c/f")?, "film more task");
        shop.run("compose down -v")?;

        shop.declare(&[("app", "films:/m")], "films: {name: media}")?;
        shop.refuses("compose -p player up", "/shop/named.media")?;
        shop.run("compose -p player up --grant")?;
        assert_eq!(shop.there("/player/app", "cat /m/f")?, "film more");
        failing(&mut shop.command("volumes remove /shop/named.media"))?;
        shop.run("volumes backup /player/app media.tar --live")?;
        assert_eq!(shop.here("tar -xOf media.tar named.media/f")?, "film\nmore\n");
        Ok(())
    })
}

const DATABASES: &str = "
x-db: &db
  image: gantry-test/postgres
  pull_policy: never
  restart: always
  environment: {POSTGRES_PASSWORD_FILE: /etc/debian_version}
  healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 120}
services:
  named: {<<: *db, volumes: ['pg:/var/lib/postgresql/data', './dumps:/dumps']}
  folder: {<<: *db, volumes: ['./pg:/var/lib/postgresql/data']}
volumes: {pg: {}}
";

#[test]
fn postgres_moves_from_compose_to_three_machines_with_two_commands() -> anyhow::Result<()> {
    FLASK.download()?;
    reference::compose()?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        FLASK.build_images()?;
        // The client's Docker has to see the folders, and no machine sees the scratch directory.
        let home = tempfile::tempdir_in(scratch.parent().context("no parent")?)?;
        let shop = home.path().join("shop");
        fs::create_dir(&shop)?;
        fs::write(shop.join("compose.yaml"), DATABASES)?;
        let compose = |args: &[&str]| succeeding(reference::compose()?.args(args).current_dir(&shop));
        compose(&[
            "run",
            "--rm",
            "-u",
            "0",
            "--entrypoint",
            "chown",
            "folder",
            "postgres:",
            "/var/lib/postgresql/data",
        ])?;
        compose(&["up", "--wait"])?;
        for service in ["named", "folder"] {
            compose(&[
                "exec",
                "-T",
                service,
                "psql",
                "-c",
                "CREATE TABLE t AS SELECT generate_series(1, 100000) n",
            ])?;
        }
        cluster.start()?;
        cluster.run(&["network", "enable"])?;
        cluster.run(&["policies", "set", "/", "--strict"])?;
        let mut up = cluster.clusterctl(&["compose", "up", "--take-over"])?;
        let refusal = failing(up.current_dir(&shop))?;
        assert!(refusal.contains("is using shop_pg") && refusal.contains("is using ./pg"), "{refusal}");

        compose(&["stop"])?;
        succeeding(&mut up)?;
        let query = |sql: &str, expected: &str| {
            ["/shop/named", "/shop/folder"].into_iter().try_for_each(|app| {
                let answer = cluster.run(&["exec", app, "--", "psql", "-Atc", sql])?;
                anyhow::ensure!(answer.trim() == expected, "{app}: {answer}");
                Ok(())
            })
        };
        query("SELECT count(*), sum(n) FROM t", "100000|5000050000")?;

        // The local data is outdated from here on, and both volumes of one service have to move.
        query("INSERT INTO t VALUES (1)", "INSERT 0 1")?;
        let host = || anyhow::Ok(cluster.app("/shop/named")?["tasks"][0]["host"].take());
        let before = host()?;
        let drained =
            cluster.run(&["agents", "drain", before.as_str().context("no task")?, "--move-volumes"])?;
        assert!(!drained.contains("warning") && host()? != before, "{drained}");
        cluster.run(&["volumes", "move", "/shop/folder"])?;
        assert!(replaced_by(&cluster, || succeeding(&mut up))?.is_empty());
        wait_until("all rows", || query("SELECT count(*) FROM t", "100001"))
    })
}
