//! Images in Debian's registry, behind a password.

use std::fs;
use std::io::{self, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use gantry_tests::{in_namespace, start_engine};
use harness::cargo::run_command;
use harness::{Daemon, ProcessCluster, RestClient, docker, http, programs_dir, wait_until};
use serde_json::json;

use super::printed_by;

/// Clients reach the registry through [`BusyFront`].
const REGISTRY: &str = "127.0.0.1:5000";
const BEHIND_FRONT: &str = "127.0.0.1:5001";
const IMAGE: &str = "127.0.0.1:5000/shop/web:1";
const PASSWORD: &str = "open sesame";
const HTPASSWD: &str = "ann:$2b$04$y2jKlDrAN1h/64AaDTNvcO6shwZp/38D0twOeElqixh34Mo9fMDqS\n";

fn start_registry(program: &Path, scratch: &Path) -> anyhow::Result<Daemon> {
    fs::write(scratch.join("htpasswd"), HTPASSWD)?;
    let config = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": scratch.join("registry")}},
        "http": {"addr": BEHIND_FRONT, "relativeurls": true},
        "auth": {"htpasswd": {"realm": "test", "path": scratch.join("htpasswd")}},
    });
    fs::write(scratch.join("registry.yml"), config.to_string())?;
    let mut command = Command::new(program);
    command.arg("serve").arg(scratch.join("registry.yml"));
    let mut registry = Daemon::start(&mut command, &scratch.join("registry.log"))?;
    registry.wait_until("the registry", || Ok(TcpStream::connect(BEHIND_FRONT)?))?;
    Ok(registry)
}

/// Passes connections on to the registry, but answers some requests for manifests with 429 or 503.
struct BusyFront {
    refusals_left: Arc<AtomicUsize>,
}

impl BusyFront {
    fn start() -> io::Result<Self> {
        let (listener, refusals_left) = (TcpListener::bind(REGISTRY)?, Arc::new(AtomicUsize::new(0)));
        let left = refusals_left.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let left = left.clone();
                std::thread::spawn(move || Self::serve(client, &left));
            }
        });
        Ok(Self { refusals_left })
    }

    /// Docker sends one request on each connection.
    fn serve(mut client: TcpStream, refusals_left: &AtomicUsize) -> io::Result<()> {
        let mut head = [0; 8192];
        let length = io::Read::read(&mut client, &mut head)?;
        if String::from_utf8_lossy(&head[..length]).contains("/manifests/")
            && let Ok(left) =
                refusals_left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
        {
            let status = if left > 2 { "429 Too Many Requests" } else { "503 Service Unavailable" };
            return write!(client, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }

        let mut registry = TcpStream::connect(BEHIND_FRONT)?;
        registry.write_all(&head[..length])?;
        let (mut from_client, mut to_registry) = (client.try_clone()?, registry.try_clone()?);
        std::thread::spawn(move || io::copy(&mut from_client, &mut to_registry));
        io::copy(&mut registry, &mut client)?;
        client.shutdown(Shutdown::Both)
    }
}

/// Logs the laptop's Docker in, and moves an image to the registry. Returns the folder with the laptop's login.
fn push_from_laptop(scratch: &Path) -> anyhow::Result<PathBuf> {
    let laptop = scratch.join("laptop");
    let docker = |args: &[&str]| printed_by(Command::new("docker").args(args).env("DOCKER_CONFIG", &laptop));
    docker::create_image_with(IMAGE, &programs_dir()?.join("actor"), &[r#"CMD ["sleep"]"#.to_owned()])?;
    docker(&["login", "--username", "ann", "--password", PASSWORD, REGISTRY])?.expect(0)?;
    docker(&["push", IMAGE])?.expect(0)?;
    docker(&["rmi", IMAGE])?.expect(0)?;
    Ok(laptop)
}

#[test]
fn a_groups_login_comes_from_the_laptop_and_reaches_a_later_machine_but_no_other_group() -> anyhow::Result<()>
{
    let program = docker::registry_program()?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let (_registry, front) = (start_registry(&program, scratch)?, BusyFront::start()?);
        let laptop = push_from_laptop(scratch)?;
        let cluster = ProcessCluster::new()?;
        let _programs = cluster.start("docker")?;
        let clusterctl = |words: &str| {
            let mut command = cluster.clusterctl(&Vec::from_iter(words.split(' ')))?;
            printed_by(command.env("DOCKER_CONFIG", &laptop).current_dir(scratch))
        };
        let service =
            json!({"image": IMAGE, "restart": "always", "network_mode": "host", "stop_grace_period": "0s"});
        fs::write(scratch.join("compose.yaml"), json!({"services": {"web": service}}).to_string())?;

        clusterctl("ca init")?.expect(0)?;
        let refusal = clusterctl("compose -p shop up")?.expect(1)?;
        assert!(refusal.contains(&format!("`clusterctl images login {REGISTRY}`")), "{refusal}");
        let wrong = json!({"username": "ann", "password": "wrong"}).to_string();
        let answer =
            http::tcp(cluster.http(), "PUT", &format!("/v1/registry-logins/{REGISTRY}"), wrong.as_bytes())?;
        assert!(answer.status == 422 && answer.body.contains("rejects the login"), "{}", answer.body);
        assert_eq!(cluster.get("/v1/registry-logins")?["logins"], json!([]));

        clusterctl(&format!("images login {REGISTRY} --group /shop"))?.expect(0)?;
        front.refusals_left.store(4, Ordering::SeqCst);
        clusterctl("compose -p shop up")?.expect(0)?;
        assert_eq!(front.refusals_left.load(Ordering::SeqCst), 0, "a busy registry is asked again");
        let listed = clusterctl("images logins")?.expect(0)?;
        assert!(listed.contains("/shop") && listed.contains("ann") && !listed.contains(PASSWORD), "{listed}");
        assert_eq!(cluster.get("/v1/secrets")?["secrets"], json!([]));
        for method in ["PUT", "DELETE"] {
            let (status, said) =
                cluster.call(method, "/v1/secrets/shop/.registry-login.127.0.0.1_5000", &json!("x"))?;
            assert!(status == 422 && said.to_string().contains("images login"), "{said}");
        }
        let mut search = Command::new("grep");
        search
            .args(["-r", "--devices=skip", "-e", PASSWORD, "-e", "YW5uOm9wZW4gc2VzYW1l"])
            .arg(cluster.dir.path());
        printed_by(&mut search)?.expect(1)?;

        // The image is on the machine by now.
        let other =
            json!({"id": "/blog/web", "cpus": 0.01, "mem": 32, "container": {"docker": {"image": IMAGE}}});
        fs::write(scratch.join("blog.json"), other.to_string())?;
        let refusal = clusterctl("deploy blog.json")?.expect(1)?;
        assert_eq!(refusal.matches("no basic auth credentials").count(), 1, "{refusal}");
        assert_eq!(refusal.matches("clusterctl images login").count(), 1, "{refusal}");
        cluster.remove_all()?;

        wait_until("the image to be unused", || run_command(Command::new("docker").args(["rmi", IMAGE])))?;
        let _later_agent = cluster.agent("agent-2", "docker")?;
        cluster.create_app(
            &json!({"id": "/shop/later", "cpus": 0.01, "mem": 32, "taskKillGracePeriodSeconds": 0,
            "container": {"docker": {"image": IMAGE}}, "constraints": [["hostname", "IS", "agent-2"]]}),
        )?;
        cluster.wait_until_running("/shop/later", 1)?;

        let page = http::tcp(cluster.http(), "GET", "/ui/secrets", &[])?.body;
        let logout = format!("images logout --group /shop {REGISTRY}");
        assert!(
            page.contains(&format!("/v1/registry-logins/{REGISTRY}?group=/shop")) && page.contains(&logout),
            "{page}"
        );
        clusterctl(&logout)?.expect(0)?;
        assert_eq!(cluster.get("/v1/registry-logins")?["logins"], json!([]));
        Ok(())
    })
}

#[test]
fn a_stored_login_that_the_registry_no_longer_takes_is_a_problem_before_any_pull() -> anyhow::Result<()> {
    let program = docker::registry_program()?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let (_registry, _front) = (start_registry(&program, scratch)?, BusyFront::start()?);
        let cluster = ProcessCluster::new()?;
        let [mut master, _agent] = cluster.start("docker")?;
        printed_by(&mut cluster.clusterctl(&["ca", "init"])?)?.expect(0)?;
        let login = json!({"username": "ann", "password": PASSWORD});
        let (status, said) = cluster.call("PUT", &format!("/v1/registry-logins/{REGISTRY}"), &login)?;
        assert!(status < 300, "{said}");

        fs::write(scratch.join("htpasswd"), HTPASSWD.replace("ann", "bob"))?;
        // A new leader doesn't wait for the next quarter of an hour.
        master.stop()?;
        let _master = cluster.master()?;
        let advice = format!(
            "rejects the cluster's login, so the next pull may fail; `clusterctl images login {REGISTRY}`"
        );
        harness::wait_for("the problem", || Ok(cluster.get("/v1/status")?.to_string().contains(&advice)))
    })
}
