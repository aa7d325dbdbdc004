//! Networks, names and published ports of projects.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::machines::SeparateMachines;
use gantry_tests::{in_namespace, start_engine};
use harness::{DevCluster, DevOptions, RestClient, docker, programs_dir, wait_until};

use super::{failing, succeeding};

/// Answers HTTP with `$NAME` and the address of the client, at the address of that name if `$BY_NAME` is set.
const SERVER: &str = r#"
x-server: &server
  image: gantry-test/busybox
  stop_grace_period: 0s
  restart: always
  deploy: {update_config: {monitor: 0s}}
  command:
    - busybox
    - sh
    - -c
    - |
      busybox mkdir -p /www/cgi-bin
      printf '#!%s sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n%s $$REMOTE_ADDR"' $$(busybox which busybox) $$NAME > /www/cgi-bin/index.cgi
      busybox chmod +x /www/cgi-bin/index.cgi
      [ $$BY_NAME ] && own=$$(busybox nslookup -type=a $$NAME. | busybox sed -n 's/^Address: //p')
      busybox httpd -f -h /www -p $${own-0.0.0.0}:$${LISTEN:-80} & echo $$! > /pid; wait
"#;
const SHOP: &str = "
services:
  front: {<<: *server, environment: [NAME=front], networks: [front, proxy], ports: ['8080:80', '80:80', '81:80/udp']}
  side: {<<: *server, environment: [NAME=side, LISTEN=81], network_mode: 'service:front'}
  api: {<<: *server, environment: [NAME=api], scale: 3, networks: {front: {}, back: {aliases: [inner]}}}
  db: {<<: *server, environment: [NAME=db, BY_NAME=1], networks: [back]}
networks: {front: {}, back: {internal: true}, proxy: {external: true}}
";
const BLOG: &str = "
services:
  blog: {<<: *server, environment: [NAME=blog], x-routes: [{host: blog.test, port: 80, httpOnly: true}]}
networks: {default: {name: proxy}}
";

struct Client<'a>(&'a dyn Fn(&[&str]) -> anyhow::Result<Command>, &'a Path);

impl Client<'_> {
    fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = self.0(&Vec::from_iter(line.split(' ')))?;
        command.current_dir(self.1);
        Ok(command)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        succeeding(&mut self.command(line)?)
    }

    /// Runs the commands that a message quotes after these words.
    fn follow(&self, message: &str, words: &str) -> anyhow::Result<()> {
        let quoted = message
            .split_once(words)
            .and_then(|(_, rest)| rest.split('`').nth(1))
            .context(message.to_owned())?;
        quoted.split(" && ").try_for_each(|line| self.run(line.trim_start_matches("clusterctl ")).map(drop))
    }

    fn get(&self, from: &str, address: &str) -> anyhow::Result<String> {
        self.run(&format!("exec {from} -- busybox timeout 2 busybox wget -Y off -qO- http://{address}"))
    }

    fn reaches(&self, from: &str, address: &str, name: &str) -> anyhow::Result<()> {
        wait_until(&format!("{address} from {from}"), || {
            let answer = self.get(from, address)?;
            ensure!(answer.contains(&format!("{name} ")), answer);
            Ok(())
        })
    }

    fn deploy_shop(&self, cluster: &impl RestClient) -> anyhow::Result<()> {
        build_image()?;
        fs::write(self.1.join("compose.yaml"), format!("{SERVER}{SHOP}"))?;
        let refusal = failing(&mut self.command("compose -p shop up -d --push")?)?;
        assert_eq!(cluster.get("/v2/apps")?["apps"], serde_json::json!([]));
        self.follow(&refusal, "another port")?;
        self.reaches("/shop/api", "db", "db")?;
        self.reaches("/shop/db", "inner", "api")?;
        self.reaches("/shop/api", "shop-front-1:81", "side")?;
        self.reaches("/shop/side", "api", "api")?;
        for name in ["db", "inner"] {
            assert!(self.get("/shop/front", name).is_err(), "{name}");
        }
        assert!(self.get("/shop/front", &address_of(cluster, "/shop/db")?).is_err());
        Ok(())
    }
}

fn build_image() -> anyhow::Result<()> {
    docker::create_image_of_programs("gantry-test/busybox", &[docker::which("busybox").context("busybox")?])
}

fn address_of(cluster: &impl RestClient, app: &str) -> anyhow::Result<String> {
    Ok(cluster.app(app)?["tasks"][0]["ipAddresses"][0]["ipAddress"]
        .as_str()
        .context("no address")?
        .to_owned())
}

fn fetch(mut busybox: Command, address: &str, host: &str, expected: &str) -> anyhow::Result<()> {
    busybox.args([
        "wget",
        "-Y",
        "off",
        "-qO-",
        "--header",
        &format!("Host: {host}"),
        &format!("http://{address}"),
    ]);
    wait_until(address, || {
        let answer = succeeding(&mut busybox)?;
        ensure!(answer.starts_with(expected), answer);
        Ok(())
    })
}

#[test]
fn networks_names_and_ports_work_on_three_machines() -> anyhow::Result<()> {
    harness::packages::ensure_programs(&[("busybox", "busybox")])?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start()?;
        let client = Client(&|args| cluster.clusterctl(args), scratch);
        client.run("network enable")?;
        client.run("policies set / --strict")?;
        client.deploy_shop(&cluster)?;
        client.reaches("/shop/front", "shop-api-3", "api")?;
        let records = |name: &str| -> anyhow::Result<Vec<String>> {
            let answer = client.run(&format!("exec /shop/front -- busybox nslookup -type=a {name}."))?;
            Ok(answer.lines().filter_map(|line| line.strip_prefix("Address: ")).map(str::to_owned).collect())
        };
        let lasting = records("api")?;
        assert_eq!([lasting.len(), records("tasks.api")?.len()], [3, 3]);

        let home = cluster.app("/shop/front")?["tasks"][0]["host"].clone();
        let outside = || cluster.client.command("busybox");
        for machine in &cluster.machines {
            let seen = if home == machine.name { cluster.client.ip.to_string() } else { String::new() };
            for port in [80, 8081] {
                fetch(outside(), &format!("{}:{port}", machine.ip), "any", &format!("front {seen}"))?;
                fetch(machine.command("busybox"), &format!("[::1]:{port}"), "any", "front")?;
            }
            client.reaches("/shop/api", &machine.ip.to_string(), "front")?;
            assert!(client.get("/shop/db", &machine.ip.to_string()).is_err());
        }

        fs::write(scratch.join("blog.yaml"), format!("{SERVER}{BLOG}"))?;
        let warning = client.run("compose -p blog -f blog.yaml up -d --push")?;
        let front = address_of(&cluster, "/shop/front")?;
        assert!(client.get("/blog/blog", &front).is_err());
        client.follow(&warning, "connects them")?;
        client.reaches("/blog/blog", "front", "front")?;
        client.reaches("/shop/front", "blog", "blog")?;
        assert!(client.get("/blog/blog", &lasting[0]).is_err());
        for machine in &cluster.machines {
            fetch(outside(), &machine.ip.to_string(), "blog.test", "blog")?;
            fetch(outside(), &machine.ip.to_string(), "other.test", "front")?;
        }

        client.run("exec /shop/side -- busybox touch /kept")?;
        let start = || anyhow::Ok(cluster.app("/shop/front")?["tasks"][0]["startedAt"].clone());
        let before = start()?;
        // The command may end with its container.
        cluster
            .clusterctl(&["exec", "/shop/front", "--", "busybox", "sh", "-c", "read pid < /pid; kill $pid"])?
            .output()?;
        harness::wait_for("the restart", || Ok(start()? != before))?;
        client.reaches("/shop/api", &format!("{front}:81"), "side")?;
        client.run("exec /shop/side -- busybox cat /kept")?;

        let changed = SHOP.replace("NAME=front", "NAME=new").replace("NAME=api], scale: 3", "NAME=next]");
        fs::write(scratch.join("compose.yaml"), format!("{SERVER}{changed}"))?;
        client.run("compose -p shop up -d --push")?;
        client.reaches("/shop/side", "127.0.0.1", "new")?;
        lasting.iter().try_for_each(|address| client.reaches("/shop/front", address, "next"))
    })
}

#[test]
fn dev_that_cannot_set_up_the_machine_separates_services_with_docker_networks() -> anyhow::Result<()> {
    harness::packages::ensure_programs(&[("busybox", "busybox")])?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let _other_cluster = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name("gantry-network")?)?;
        let options = DevOptions { runtime: "docker", http: 8080, ..DevOptions::default() };
        let cluster = DevCluster::start(&programs_dir()?, scratch, &options)?;
        let client = Client(&|args| Ok(cluster.clusterctl(args)), scratch);
        client.deploy_shop(&cluster)?;
        fetch(Command::new("busybox"), "[::1]:8081", "any", "front")?;
        let removal = client.run("compose -p shop down -v")?;
        assert!(removal.contains("/shop/network.front is deleted"), "{removal}");
        Ok(())
    })
}

#[test]
fn a_port_that_0_4_has_published_stays_behind_the_firewall_until_down() -> anyhow::Result<()> {
    harness::packages::ensure_programs(&[("busybox", "busybox")])?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        build_image()?;
        let options = DevOptions { runtime: "docker", http: 8080, ..DevOptions::default() };
        let cluster = DevCluster::start(&programs_dir()?, scratch, &options)?;
        cluster.create_app(&serde_json::json!({"id": "/shop/db", "instances": 0,
            "labels": {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"},
            "container": {"docker": {"image": "gantry-test/busybox"}, "portMappings": [{"containerPort": 80}]},
            "networks": [{"mode": "container", "name": "gantry"}], "routes": [{"tcpPort": 5432, "publish": "all"}]}))?;
        fs::write(
            scratch.join("compose.yaml"),
            format!("{SERVER}services: {{db: {{<<: *server, ports: ['5432:80']}}}}"),
        )?;
        let client = Client(&|args| Ok(cluster.clusterctl(args)), scratch);
        let steps = [("ps", false), ("ps", false), ("down", true), ("ps", true)];
        for (step, (verb, is_direct)) in steps.into_iter().enumerate() {
            client.run(&format!("compose -p shop {verb}"))?;
            assert_eq!(client.run("compose -p shop up -d")?.contains("behind the proxy"), step == 0);
            assert_eq!(
                cluster.app("/shop/db")?["networks"][0]["labels"]["GANTRY_DIRECT_PORTS"] == "true",
                is_direct
            );
        }
        Ok(())
    })
}
