//! Runs the projects in `projects/`, first under Docker Compose and then, unedited, on three machines.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use faults::network::NetworkNode;
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::{RestClient, cargo, packages, programs_dir, wait_for, wait_until};

use super::debian::{DebianSystem, fixture};
use super::{failing, replaced_by, succeeding};

pub(super) const FLASK: DebianSystem = DebianSystem {
    name: "flask",
    packages: "gunicorn,python3-flask,python3-psycopg2,python3-redis,postgresql,redis-server",
    images: &["postgres", "redis"],
};
const PROMETHEUS: DebianSystem = DebianSystem {
    name: "prometheus",
    packages: "prometheus,prometheus-node-exporter",
    images: &["prometheus", "node-exporter"],
};
const WORDPRESS: DebianSystem = DebianSystem {
    name: "wordpress",
    packages: "wordpress,wordpress-theme-twentytwentythree,apache2,libapache2-mod-php,php-mysql,mariadb-server",
    images: &["mariadb", "wordpress"],
};

const PROXIED: DebianSystem = DebianSystem {
    name: "proxied",
    packages: "nginx-light,postgresql,redis-server",
    images: &["nginx", "tls-postgres", "plain-redis"],
};

/// A cluster, and the copy of a project that it runs.
struct DeployedApplication<'a> {
    cluster: SeparateMachines,
    directory: &'a Path,
}

impl DeployedApplication<'_> {
    fn compose(&self, args: &[&str]) -> anyhow::Result<Command> {
        let mut command = self.cluster.clusterctl(&["compose"])?;
        command.args(args).current_dir(self.directory);
        Ok(command)
    }

    fn run(&self, args: &[&str]) -> anyhow::Result<String> {
        succeeding(&mut self.compose(args)?)
    }

    fn ip(&self, machine: usize) -> IpAddr {
        self.cluster.machines[machine].ip
    }

    /// Returns the arguments with which curl reaches a host name over HTTPS through the last machine, and checks its certificate.
    fn https(&self, host: &str) -> anyhow::Result<Vec<String>> {
        let ca = self.directory.with_file_name("ca.pem");
        fs::write(&ca, self.cluster.run(&["routes", "--local-ca"])?)?;
        Ok(https(&ca, host, self.ip(2)))
    }
}

fn https(ca: &Path, host: &str, ip: IpAddr) -> Vec<String> {
    vec!["--cacert".into(), ca.display().to_string(), "--resolve".into(), format!("{host}:443:{ip}")]
}

/// Lets `works` check the application under Compose, and hands it to `test` when it runs on three machines.
fn with_application(
    system: &DebianSystem,
    works: impl Fn(IpAddr) -> anyhow::Result<()>,
    test: impl FnOnce(DeployedApplication<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    system.download()?;
    packages::ensure_programs(&[("docker-compose", "docker-compose"), ("curl", "curl")])?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        system.build_images()?;
        let project = fixture("projects").join(system.name);
        let compose =
            |args: &[&str]| succeeding(Command::new("docker-compose").args(args).current_dir(&project));
        compose(&["up", "--detach"])?;
        works(NetworkNode(u8::try_from(MACHINES.len())?).ip()).context("under Compose")?;
        compose(&["down", "--volumes", "--timeout", "1"])?;

        succeeding(Command::new("cp").arg("-r").arg(&project).arg(scratch))?;
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start()?;
        let application = DeployedApplication { cluster, directory: &scratch.join(system.name) };
        let refusal = failing(&mut application.compose(&["up"])?)?;
        ensure!(refusal.contains("clusterctl network enable"), "{refusal}");
        application.cluster.run(&["network", "enable"])?;
        application.run(&["up", "--build", "--push"])?;
        let replaced = replaced_by(&application.cluster, || application.run(&["up"]))?;
        ensure!(replaced.is_empty(), "the second `up` has replaced {replaced:?}");
        test(application)
    })
}

fn curl(url: &str, more: &[String]) -> anyhow::Result<String> {
    succeeding(
        Command::new("curl").args(["--fail", "-sS", "--noproxy", "*", "--max-time", "60", url]).args(more),
    )
}

fn wait_for_text(url: &str, more: &[String], text: &str) -> anyhow::Result<()> {
    wait_until(&format!("{text} at {url}"), || {
        let answer = curl(url, more)?;
        ensure!(answer.contains(text), "{answer}");
        Ok(())
    })
}

fn install_blog(site: &str, more: &[String]) -> anyhow::Result<()> {
    let form = "weblog_title=Harbour&user_name=ann&admin_password=pw&admin_password2=pw&pw_weak=1&admin_email=a@example.com";
    wait_for_text(&format!("{site}/wp-admin/install.php"), more, "WordPress")?;
    curl(&format!("{site}/wp-admin/install.php?step=2"), &[more, &["--data".into(), form.into()]].concat())?;
    wait_for_text(site, more, "<title>Harbour")
}

#[test]
fn wordpress_serves_its_domain_and_keeps_its_data_until_the_volumes_are_deleted() -> anyhow::Result<()> {
    let works = |ip| install_blog(&format!("http://{ip}:8000"), &[]);
    with_application(&WORDPRESS, works, |blog| {
        let (site, https) = ("https://blog.internal", blog.https("blog.internal")?);
        install_blog(site, &https)?;
        blog.run(&["down"])?;
        blog.run(&["up"])?;
        wait_for_text(site, &https, "<title>Harbour")?;
        blog.run(&["down", "--volumes"])?;
        blog.run(&["up"])?;
        wait_for_text(&format!("{site}/wp-admin/install.php"), &https, "weblog_title")
    })
}

fn scrapes(ip: IpAddr, job: &str) -> anyhow::Result<()> {
    wait_for_text(
        &format!("http://{ip}:9090/api/v1/query?query=node_load1"),
        &[],
        &format!(r#""job":"{job}""#),
    )
}

#[test]
fn prometheus_gets_its_configuration_and_an_exporter_on_each_machine() -> anyhow::Result<()> {
    let works = |ip| scrapes(ip, "machines");
    with_application(&PROMETHEUS, works, |monitor| {
        (0..MACHINES.len()).try_for_each(|machine| works(monitor.ip(machine)))?;
        let exporters =
            monitor.cluster.tasks()?.into_iter().filter(|task| task["appId"] == "/prometheus/node-exporter");
        let hosts: BTreeSet<String> = exporters.map(|task| task["host"].to_string()).collect();
        assert_eq!(hosts.len(), MACHINES.len());

        let file = monitor.directory.join("prometheus.yml");
        fs::write(&file, fs::read_to_string(&file)?.replace("machines", "nodes"))?;
        assert_eq!(replaced_by(&monitor.cluster, || monitor.run(&["up"]))?, ["/prometheus/prometheus"]);
        scrapes(monitor.ip(0), "nodes")?;

        fs::write(&file, manuals_scrape_job("tasks.node_exporter", 9100)?)?;
        monitor.run(&["up"])?;
        let targets = format!("http://{}:9090/api/v1/targets", monitor.ip(0));
        wait_until("a target on each machine", || {
            let answer = curl(&targets, &[])?;
            ensure!(answer.matches(r#""health":"up""#).count() == MACHINES.len(), "{answer}");
            Ok(())
        })
    })
}

/// Returns the manual's configuration that discovers each container of a service, for another name and port.
fn manuals_scrape_job(name: &str, port: u16) -> anyhow::Result<String> {
    let page = fs::read_to_string(cargo::root().join("docs/monitoring.md"))?;
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("text\n"));
    let job = blocks.find(|block| block.contains("dns_sd_configs")).context("the manual has no such job")?;
    let job = job.replace("tasks.web", name).replace("8000", &port.to_string());
    Ok(format!("global: {{scrape_interval: 1s}}\n{job}"))
}

fn stores_a_note(site: &str, more: &[String]) -> anyhow::Result<()> {
    wait_for_text(site, more, "notes")?;
    curl(site, &[more, &["--data".into(), "text=milk".into()]].concat())?;
    wait_for_text(site, more, "milk")
}

#[test]
fn flask_is_updated_without_a_failed_request_and_never_gets_an_empty_database() -> anyhow::Result<()> {
    let works = |ip| stores_a_note(&format!("http://{ip}:8000"), &[]);
    with_application(&FLASK, works, |mut notes| {
        let (site, https) = ("https://notes.internal", notes.https("notes.internal")?);
        stores_a_note(site, &https)?;

        fs::write(notes.directory.join("release.txt"), "2")?;
        let (is_over, port) = (AtomicBool::new(false), format!("http://{}:8000", notes.ip(0)));
        let (replaced, requests) = std::thread::scope(|scope| {
            let client = scope.spawn(|| {
                let mut answers = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    answers.extend([curl(site, &https), curl(&port, &[])]);
                    std::thread::sleep(Duration::from_millis(50));
                }
                answers
            });
            let replaced = replaced_by(&notes.cluster, || notes.run(&["up", "--build"]));
            is_over.store(true, Ordering::Relaxed);
            (replaced, client.join().expect("the client does not panic"))
        });
        assert_eq!(replaced?, ["/flask/web", "/flask/worker"]);
        let answers = requests.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        for release in [r#""release":"1""#, r#""release":"2""#] {
            assert!(answers.iter().any(|answer| answer.contains(release)), "no answer had {release}");
        }

        let schema = notes.directory.join("schema.sql");
        fs::write(&schema, "ALTER TABLE missing ADD COLUMN a int")?;
        fs::write(notes.directory.join("release.txt"), "3")?;
        let failure = failing(&mut notes.compose(&["up", "--build"])?)?;
        assert!(failure.contains("UndefinedTable"), "{failure}");
        assert!(curl(site, &https)?.contains(r#""release":"2""#));
        fs::write(&schema, "SELECT 1")?;
        notes.run(&["up"])?;
        wait_for_text(site, &https, r#""release":"3""#)?;

        let database = || -> anyhow::Result<_> { Ok(notes.cluster.app("/flask/db")?["tasks"].take()) };
        let before = database()?;
        let lost = MACHINES.iter().position(|name| before[0]["host"] == *name).context("no database")?;
        notes.cluster.destroy(lost)?;
        notes.cluster.leader()?;
        let database = || -> anyhow::Result<_> { Ok(notes.cluster.app("/flask/db")?["tasks"].take()) };
        wait_for("the loss of the database", || Ok(database()?[0]["state"] != "TASK_RUNNING"))?;
        // Not even a new deployment may start it elsewhere.
        failing(&mut notes.compose(&["up", "--wait-timeout", "20s"])?)?;
        let tasks = database()?;
        assert!(tasks.as_array().into_iter().flatten().all(|task| task["host"] == MACHINES[lost]), "{tasks}");
        Ok(())
    })
}

/// Gives a machine system directories of its own, so that programs can be installed. The arguments are those programs.
const BARE_MACHINE: &str = r#"
for dir in /etc /var/lib /usr/local /root; do
    mkdir -p "/run/disk$dir/new" "/run/disk$dir/work"
    mount -t overlay -o "lowerdir=$dir,upperdir=/run/disk$dir/new,workdir=/run/disk$dir/work" gantry "$dir"
done
install -D "$0" /usr/local/bin/clusterctl
install "$1" /usr/local/bin/systemctl
"#;

#[test]
fn five_commands_take_bare_machines_to_flask_over_https() -> anyhow::Result<()> {
    FLASK.download()?;
    packages::ensure_programs(&[("curl", "curl")])?;
    in_namespace(|scratch| {
        let cluster = SeparateMachines::new(scratch)?;
        let machines = &cluster.machines;
        let systemctl = cargo::root().join("tests/devtools/src/suites/systemctl.sh");
        for machine in machines {
            let mut shell = machine.command("sh");
            succeeding(
                shell.args(["-ec", BARE_MACHINE]).arg(programs_dir()?.join("clusterctl")).arg(&systemctl),
            )?;
        }
        // There is no registry, so the first machine has the project and its base images.
        fs::remove_file("/run/docker.sock")?;
        std::os::unix::fs::symlink(machines[0].docker_socket(), "/run/docker.sock")?;
        FLASK.build_images()?;
        succeeding(Command::new("cp").arg("-r").arg(fixture("projects/flask")).arg(&machines[0].disk))?;
        let run = |machine: usize, line: &str| {
            let mut command = machines[machine].command("sh");
            command.env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin").env("HOME", "/root");
            succeeding(command.env_remove("XDG_CONFIG_HOME").args(["-ec", line]))
        };

        let first = machines[0].ip;
        let printed = run(0, &format!("clusterctl init --ip {first} --ingress"))?;
        let token = printed.split_whitespace().find(|word| word.starts_with("gantry-master-"));
        let token = token.with_context(|| format!("there is no token in {printed}"))?;
        for machine in [1, 2] {
            run(machine, &format!("clusterctl join {first} --token {token} --ingress"))?;
        }
        run(0, "clusterctl network enable")?;
        run(0, "cd /run/disk/flask; clusterctl compose up --push")?;

        let ca = scratch.join("ca.pem");
        fs::write(&ca, run(0, "clusterctl routes --local-ca")?)?;
        machines.iter().try_for_each(|machine| {
            stores_a_note("https://notes.internal", &https(&ca, "notes.internal", machine.ip))
        })
    })
}

#[test]
fn traefik_finds_nginx_postgres_reads_its_key_and_up_starts_redis_again() -> anyhow::Result<()> {
    PROXIED.download()?;
    let traefik = packages::from_conda("traefik")?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        PROXIED.build_images()?;
        // The shell brings the loader, which `ldd` doesn't list for Traefik.
        harness::docker::create_image_of_programs("gantry-test/traefik", &[traefik, "/bin/sh".into()])?;
        succeeding(Command::new("cp").arg("-r").arg(fixture("projects/proxied")).arg(scratch))?;
        let directory = &scratch.join("proxied");
        let key = "openssl req -x509 -nodes -subj /CN=db -keyout server.key -out server.crt && chmod 600 server.key && \
                   chown $(docker run --rm --network none gantry-test/nginx id -u postgres) server.key";
        succeeding(Command::new("sh").args(["-c", key]).current_dir(directory))?;
        cluster.start()?;
        cluster.run(&["network", "enable"])?;
        let application = DeployedApplication { cluster, directory };
        let (site, host) =
            (format!("http://{}:8000", application.ip(2)), ["-H".to_owned(), "Host: shop.test".to_owned()]);
        application.run(&["up", "--push"])?;
        wait_for_text(&site, &host, "nginx")?;

        let _closes_the_connection = application.run(&["exec", "-T", "cache", "redis-cli", "shutdown"]);
        wait_for("the end of Redis", || Ok(application.cluster.app("/proxied/cache")?["tasksRunning"] == 0))?;
        succeeding(application.compose(&["up"])?.env("RELEASE", "2"))?;
        wait_until("Redis", || application.run(&["exec", "-T", "cache", "redis-cli", "ping"]))?;
        wait_for_text(&site, &host, "nginx")?;

        let tasks = application.cluster.tasks()?;
        let home = tasks
            .iter()
            .find(|task| task["appId"] == "/proxied/proxy")
            .and_then(|task| task["host"].as_str());
        application.cluster.run(&["agents", "drain", home.context("the proxy has no task")?])?;
        wait_for_text(&site, &host, "nginx")
    })
}
