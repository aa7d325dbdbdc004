//! The network between machines that have a Docker Engine each.

use std::fs;
use std::time::{Duration, Instant};

use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::Daemon;

use super::*;

fn on(host: &str, mut app: Value) -> Value {
    app["constraints"] = json!([["hostname", "IS", host]]);
    app
}

fn shell(cluster: &SeparateMachines, machine: usize, script: &str) -> anyhow::Result<String> {
    output(cluster.machines[machine].command("sh").args(["-ec", script]))
}

fn ask(cluster: &SeparateMachines, from: &str, address: &str) -> anyhow::Result<String> {
    answering(cluster.run(&["exec", from, "--", "peer", "ask", address]))
}

/// Starts the cluster, and gives it the image.
fn start(cluster: &mut SeparateMachines) -> anyhow::Result<()> {
    cluster.start()?;
    build_image(&[])?;
    cluster.run(&["images", "push", IMAGE]).map(drop)
}

#[test]
fn groups_reach_only_their_own_containers_through_tunnels_that_repair_themselves() -> anyhow::Result<()> {
    harness::packages::ensure_programs(&[("tcpdump", "tcpdump")])?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        for (index, name) in MACHINES.iter().enumerate() {
            shell(&cluster, index, "ip link set eth0 mtu 1400; iptables -P FORWARD DROP")?;
            // Like ufw, it lets pings in. With the full name of an interface it would count as something that the agent has left.
            shell(&cluster, index, "iptables -A INPUT -i gan+ ! -p icmp -m conntrack --ctstate NEW -j DROP")?;
            output(Command::new("ip").args(["link", "set", &format!("to-{name}"), "mtu", "1400"]))?;
        }
        start(&mut cluster)?;
        let refusal = cluster.run(&["network", "enable", "--pool", "10.96.0.0/12"]).unwrap_err().to_string();
        assert!(refusal.contains("overlaps the route to 10.99.0.0/24"), "{refusal}");
        let enabled = cluster.run(&["network", "enable"])?;
        assert!(enabled.matches(" ready").count() == 3 && enabled.contains("all 3 machines"), "{enabled}");

        let mut checked = on("m2", server("/shop/db"));
        checked["healthChecks"] = json!([{"protocol": "MESOS_TCP", "port": 5432, "intervalSeconds": 1}]);
        let apps = [
            checked,
            on("m1", server("/shop/web")),
            on("m2", server("/blog/db")),
            on("m3", server("/blog/web")),
        ];
        deploy(&cluster, &apps)?;
        let (capture, log) = (scratch.join("capture"), scratch.join("tcpdump.log"));
        let mut tcpdump = Command::new("tcpdump");
        // The masters of this cluster have no TLS, and pass on what `exec` prints.
        tcpdump.args(["-i", "to-m2", "--immediate-mode", "-U", "-Z", "root", "-w"]).arg(&capture);
        let mut tcpdump = Daemon::start(tcpdump.arg("not (tcp port 5050 or tcp port 8080)"), &log)?;
        tcpdump.wait_until("the capture", || Ok(fs::metadata(&capture)?))?;
        assert_eq!(wait_until("db", || ask(&cluster, "/shop/web", "db:5432"))?, "/shop/db");
        assert_eq!(wait_until("db", || ask(&cluster, "/blog/web", "db:5432"))?, "/blog/db");
        tcpdump.stop()?;
        let captured = fs::read(&capture)?;
        assert!(captured.len() > 1000 && !String::from_utf8_lossy(&captured).contains("/shop/db"));
        cluster.run(&["exec", "/shop/web", "--", "peer", "ask", "db:5432", "100000000"])?;

        let own = cluster.app("/blog/db")?["tasks"][0]["ipAddresses"][0]["ipAddress"].clone();
        let blog = [address_of(&cluster, "/blog/db")?, own.as_str().context("no address")?.to_owned()];
        // This test's own namespace is a host on the machines' link.
        output(Command::new("ip").args([
            "route",
            "add",
            "10.208.0.0/12",
            "via",
            &cluster.machines[1].ip.to_string(),
        ]))?;
        for address in blog.map(|address| format!("{address}:5432")) {
            assert_eq!(ask(&cluster, "/blog/web", &address)?, "/blog/db");
            assert!(
                ask(&cluster, "/shop/web", &address).is_err() && ask(&cluster, "/shop/db", &address).is_err()
            );
            assert!(output(Command::new(programs_dir()?.join("peer")).args(["ask", &address])).is_err());
        }

        shell(&cluster, 1, "nft flush ruleset; iptables -P FORWARD DROP; ip link delete gantry-wg")?;
        wait_until("the repair", || ask(&cluster, "/shop/web", "db:5432"))?;
        cluster.machines[0].restart_engine()?;
        wait_until("a container after Docker's restart", || ask(&cluster, "/shop/web", "db:5432"))?;

        assert!(cluster.run(&["status", "/shop/db"])?.contains("containers of /shop reach it at `db`"));
        assert!(cluster.run(&["network", "check"])?.contains("all 3 machines"));
        shell(&cluster, 2, "iptables -I INPUT -s 10.99.0.10 -p udp --dport 51830 -j DROP")?;
        let blocked = cluster.run(&["network", "check"]).unwrap_err().to_string();
        assert!(blocked.contains("allow UDP port 51830") && !blocked.contains("m2"), "{blocked}");

        let (peer, db) = (programs_dir()?.join("peer"), address_of(&cluster, "/shop/db")?);
        let from_m3 =
            |cluster: &SeparateMachines| shell(cluster, 2, &format!("{} ask {db}:5432", peer.display()));
        from_m3(&cluster)?;
        cluster.machines[2].agent = None;
        cluster.request_ok("DELETE", "/v2/apps/blog/web", &Value::Null)?;
        wait_until("the removal of m3", || cluster.run(&["agents", "remove", "m3"]))?;
        wait_for("m3 to lose its access", || Ok(from_m3(&cluster).is_err()))?;
        cluster.start_agent(2)?;

        cluster.remove_all()?;
        cluster.run(&["network", "disable"])?;
        cluster.machines.iter().try_for_each(|machine| {
            wait_until("a clean machine", || {
                let left = traces(machine.command("sh"))?;
                ensure!(left.is_empty(), left);
                Ok(())
            })
        })
    })
}

#[test]
fn a_service_address_fails_no_connection_in_an_update_or_without_agents_and_masters() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster)?;
        let mut api = service("/api", "api")?;
        api["instances"] = json!(2);
        fs::write(scratch.join("api.json"), api.to_string())?;
        assert!(cluster.run(&["deploy", "api.json"])?.contains("clusterctl network enable"));
        assert_eq!(traces(cluster.machines[0].command("sh"))?, "");
        cluster.run(&["network", "enable"])?;

        // A task of each network mode calls all of them, also itself.
        let mapping =
            |name: &str| json!([{"containerPort": 5432, "labels": {"VIP_0": format!("/{name}:80")}}]);
        let (mut private, mut bridged) = (on("m1", server("/private")), on("m2", server("/bridged")));
        (private["container"]["portMappings"], bridged["container"]["portMappings"]) =
            (mapping("private"), mapping("bridged"));
        bridged["networks"] = json!([{"mode": "container/bridge"}]);
        deploy(&cluster, &[private, bridged])?;
        let peer = programs_dir()?.join("peer").display().to_string();
        for name in ["api", "private", "bridged"] {
            for (from, peer) in [("/api", &*peer), ("/private", "peer"), ("/bridged", "peer")] {
                let address = format!("{name}.{DOMAIN}:80");
                let ask = || answering(cluster.run(&["exec", from, "--", peer, "ask", &address]));
                assert_eq!(wait_until(&format!("{name} from {from}"), ask)?, format!("/{name}"));
            }
        }

        let poller = |protocol: &str| {
            let script = format!("exec {peer} poll {protocol} api.{DOMAIN}:80");
            on("m3", json!({"id": format!("/{protocol}"), "cmd": script, "cpus": 0.1, "mem": 32}))
        };
        deploy(&cluster, &[poller("tcp"), poller("udp")])?;
        let disk = cluster.machines[2].disk.clone();
        let answers = |protocol: &str| -> anyhow::Result<Vec<String>> {
            let pattern = format!("cat agent/*sandboxes/*{protocol}*/stdout");
            Ok(output(Command::new("sh").args(["-c", &pattern]).current_dir(&disk))?
                .lines()
                .map(str::to_owned)
                .collect())
        };
        cluster.run(&["restart", "/api"])?;
        let (replaced_at, tasks) = (Instant::now(), cluster.running_tasks()?);
        let is_current = |answer: &String| tasks.iter().any(|task| answer.ends_with(task));
        wait_until("UDP to follow", || {
            let last = answers("udp")?.pop();
            anyhow::ensure!(last.as_ref().is_some_and(is_current), "the last answer is {last:?}");
            Ok(())
        })?;
        assert!(replaced_at.elapsed() < Duration::from_secs(5));

        cluster.machines.iter_mut().for_each(|machine| (machine.master, machine.agent) = (None, None));
        let before = answers("tcp")?.len();
        wait_for("further connections", || Ok(answers("tcp")?.len() > before + 100))?;
        let failures: Vec<_> =
            answers("tcp")?.into_iter().filter(|answer| !answer.starts_with("/api ")).collect();
        assert_eq!(failures, [""; 0]);
        Ok(())
    })
}

#[test]
fn status_and_check_name_what_keeps_traffic_from_containers() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        shell(
            &cluster,
            2,
            "ip route add 10.64.3.0/24 dev eth0 table 52; ip rule add lookup 52 priority 5270",
        )?;
        // As the agent leaves it where it has loaded the module.
        shell(&cluster, 1, "echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables")?;
        start(&mut cluster)?;
        let refusal = cluster.run(&["network", "enable", "--pool", "10.64.0.0/12"]).unwrap_err().to_string();
        assert!(refusal.contains("overlaps the route to 10.64.3.0/24 of m3"), "{refusal}");
        cluster.run(&["network", "enable"])?;
        deploy(
            &cluster,
            &[on("m1", server("/shop/web")), on("m2", server("/shop/db")), on("m2", server("/blog/db"))],
        )?;
        wait_until("db", || ask(&cluster, "/shop/web", "db:5432"))?;
        wait_until("the container itself", || ask(&cluster, "/blog/db", "db:5432"))?;
        let db = cluster.app("/shop/db")?["tasks"][0]["ipAddresses"][0]["ipAddress"].clone();
        let db = db.as_str().context("no address")?;
        assert!(ask(&cluster, "/blog/db", &format!("{db}:5432")).is_err());

        // The rule of Docker 28 for a network of an earlier version.
        shell(&cluster, 1, &format!("iptables -t raw -A PREROUTING -d {db} ! -i gantry0 -j DROP"))?;
        wait_until("db behind Docker's rule", || ask(&cluster, "/shop/web", "db:5432"))?;

        shell(
            &cluster,
            1,
            "nft 'table inet own { chain forward { type filter hook forward priority 0; policy drop; }; }'",
        )?;
        let failure = cluster.run(&["network", "check"]).unwrap_err().to_string();
        assert!(failure.contains("m1 reaches m2, but not its containers"), "{failure}");
        wait_for_problem(&cluster, "reaches m2, but not its containers")?;
        shell(&cluster, 1, "nft delete table inet own")?;
        cluster.run(&["network", "check"])?;
        wait_for_no_condition(&cluster, "network")?;

        shell(&cluster, 2, "ip route add default dev eth0 table 52")?;
        wait_for_problem(&cluster, "a route to 0.0.0.0/0 in another routing table")?;
        let failure = cluster.run(&["network", "check"]).unwrap_err().to_string();
        assert!(failure.contains("m3: a route") && !failure.contains("UDP port"), "{failure}");
        shell(&cluster, 2, "ip rule add to 10.208.0.0/12 lookup main priority 1")?;
        wait_for_no_condition(&cluster, "network")?;
        cluster.run(&["network", "check"]).map(drop)
    })
}

#[test]
fn connections_to_a_machine_that_is_off_are_reset_and_others_stay() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster)?;
        cluster.run(&["network", "enable"])?;
        let apps = [("m1", "/shop/web"), ("m2", "/shop/db"), ("m3", "/shop/cache")]
            .map(|(host, id)| on(host, server(id)));
        deploy(&cluster, &[&apps[..], &[on("m2", service("/api", "api")?)]].concat())?;
        let db = cluster.app("/shop/db")?["tasks"][0]["ipAddresses"][0]["ipAddress"].clone();
        let api = address_of(&cluster, &format!("api.{DOMAIN}"))?;
        let (in_container, on_host) =
            ("docker exec $(docker ps -q) peer", programs_dir()?.join("peer").display().to_string());
        let connect = |name: &str, peer: &str, address: String| -> anyhow::Result<Daemon> {
            wait_until(&address, || shell(&cluster, 0, &format!("{peer} ask {address}")))?;
            let (mut command, log) = (cluster.machines[0].command("sh"), scratch.join(format!("{name}.log")));
            let mut client =
                Daemon::start(command.args(["-c", &format!("exec {peer} wait {address}")]), &log)?;
            client.wait_until("a connection", || {
                fs::read_to_string(&log)?.find("connected").context("not yet")
            })?;
            Ok(client)
        };
        let mut other = connect("other", in_container, "cache:5432".to_owned())?;
        let mut clients = [
            connect("name", in_container, "db:5432".to_owned())?,
            connect("direct", in_container, format!("{}:5432", db.as_str().context("no address")?))?,
            connect("service", &on_host, format!("{api}:80"))?,
        ];

        cluster.destroy(1)?;
        clients.iter_mut().try_for_each(Daemon::check)?;
        wait_until("the loss", || cluster.run(&["agents", "off", "m2"]))?;
        for client in &mut clients {
            wait_for("a reset", || Ok(client.last_lines().contains("ConnectionAborted")))?;
        }
        other.check()
    })
}

#[test]
fn new_connections_avoid_a_silent_machine_even_without_masters() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster)?;
        cluster.run(&["network", "enable"])?;
        deploy(&cluster, &[on("m2", service("/a/two", "api")?), on("m3", service("/a/three", "api")?)])?;
        let call = format!(
            "timeout 0.2 {} ask {}:80",
            programs_dir()?.join("peer").display(),
            address_of(&cluster, &format!("api.{DOMAIN}"))?
        );
        cluster.machines.iter_mut().for_each(|machine| machine.master = None);
        let reaches_third = || Ok(shell(&cluster, 0, &call)?.contains("/a/three"));
        wait_for("the third machine", reaches_third)?;
        cluster.set_cut_off(2, true)?;
        let cut_at = std::time::Instant::now();
        wait_until("twenty answers in a row", || {
            (0..20).try_for_each(|_| shell(&cluster, 0, &call).map(drop))
        })?;
        println!("it was avoided within {:.1?}", cut_at.elapsed());
        cluster.set_cut_off(2, false)?;
        wait_for("its return", reaches_third)
    })
}

#[test]
fn a_client_of_a_task_that_has_ended_during_a_short_silence_is_reset() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster)?;
        cluster.run(&["network", "enable"])?;
        deploy(&cluster, &[on("m3", service("/ended", "ended")?), on("m3", service("/kept", "kept")?)])?;
        let peer = programs_dir()?.join("peer");
        let connect = |name: &str| {
            let address = format!("{}:80", address_of(&cluster, &format!("{name}.{DOMAIN}"))?);
            wait_until(&address, || output(cluster.machines[0].command(&peer).args(["ask", &address])))?;
            let client = Daemon::start(
                cluster.machines[0].command(&peer).args(["wait", &address]),
                &scratch.join(name),
            )?;
            wait_for("a connection", || Ok(client.last_lines().contains("connected"))).map(|()| client)
        };
        let (ended, mut kept) = (connect("ended")?, connect("kept")?);
        let port = cluster.app("/ended")?["tasks"][0]["ports"][0].take();
        cluster.set_cut_off(2, true)?;
        // As in a reboot, the machine forgets the connection while nobody hears it.
        shell(
            &cluster,
            2,
            &format!(
                "ss --kill state established sport = {port}; pkill -f '^[^ ]*peer serve .* /ended$'; sleep 15"
            ),
        )?;
        cluster.set_cut_off(2, false)?;
        wait_for("a reset", || Ok(ended.last_lines().contains("ConnectionAborted")))?;
        kept.check()
    })
}
