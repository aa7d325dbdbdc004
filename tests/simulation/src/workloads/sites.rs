//! Apps that compete for hosts, ports and service addresses, while an operator changes the network, certificates, policies and pages.
//! `tables` checks what agents are told about them.

use base::ids::GroupId;
use serde_json::json;
use spec::policy::Policy;
use spec::validation::features::Features;
use spec::wire::network::NetworkSettings;
use state::testing::cluster::id;
use state::{
    AccessCommand, AddressName, CertificateCommand, CertificateSource, Command, Deploy, GroupPolicy,
    NetworkCommand, NetworkUpdate, ServerCertificate,
};

use super::{Checked, Workload, World};

/// Every agent follows both tables meanwhile, which takes long to check.
const STEPS: usize = 80;
pub(super) const APPS: [&str; 4] = ["/a/web", "/a/old/web", "/a/db", "/b/web"];
pub(super) const WITH_PRIMARY: &str = "/a/db";
const HOSTS: [&str; 2] = ["one.test", "two.test"];

#[derive(Default)]
pub(super) struct Sites {
    steps: usize,
}

impl Workload for Sites {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        self.steps += 1;
        world.has_sites = self.steps < STEPS;
        let command = match self.steps {
            1 => Some(enable_network(world)),
            2..STEPS => any_change(world),
            STEPS => {
                let all = APPS.into_iter().chain(["/c/admin", "/c/traefik"]).map(id);
                let remove = all.filter(|app| world.state().app(app).is_some()).collect();
                Some(Command::Deploy(Deploy { remove, ..world.change(Vec::new()) }))
            }
            _ => None,
        };
        command.map_or(Ok(()), |command| world.run(command).map(drop))
    }
}

fn any_change(world: &mut World<'_>) -> Option<Command> {
    let app = APPS[world.rng.usize(..APPS.len())];
    Some(match world.rng.u32(..100) {
        0..24 => deploy(world, app),
        24..26 => Command::Deploy(Deploy { remove: vec![id(app)], ..world.change(Vec::new()) }),
        26..28 => {
            let policy = Policy { reachable_from: Some(vec!["/b".to_owned()]), ..Policy::default() };
            let policy = world.rng.bool().then(|| GroupPolicy { policy, ..GroupPolicy::default() });
            Command::Access(AccessCommand::SetPolicy { group: GroupId::parse("/a").expect("a path"), policy })
        }
        28..31 => store_certificate(world),
        31..35 => {
            let mut settings = state::IngressSettings::default();
            settings.front.trusted.extend(routes::parse_network(&format!("10.1.0.{}", world.rng.u8(..3))));
            settings.api_host = world.rng.bool().then(|| HOSTS[0].to_owned());
            Command::Certificates(CertificateCommand::SetIngress(settings))
        }
        35..41 => {
            let id = GroupId::parse([app, "/a"][world.rng.usize(..2)]).expect("a path");
            let page = state::IngressPage { html: Some(app.to_owned()), allow: Vec::new() };
            let page = world.rng.bool().then(|| page.into());
            Command::SetIngressPage { id, kind: routes::PageKind::Maintenance, page }
        }
        41..44 => toggle_traefik(world),
        44 => Command::Network(NetworkCommand::Disable),
        45..49 => enable_network(world),
        49..55 => {
            // Many addresses come and go, so that the search for a free one begins at the start again.
            let name = |number| (AddressName::Service(format!("brief{number}")), "/a".to_owned());
            let update = NetworkUpdate { added: (0..120).map(name).collect(), ..NetworkUpdate::default() };
            Command::Network(NetworkCommand::Update(update))
        }
        55..61 => {
            let opening = ["203.0.113.0/24", "8080"][world.rng.usize(..2)].parse().expect("an opening");
            let is_open = !world.state().access.openings.contains(&opening);
            Command::Access(AccessCommand::SetOpening { opening, is_open })
        }
        _ => return None,
    })
}

fn enable_network(world: &mut World<'_>) -> Command {
    let pool = "10.208.0.0/20".parse().expect("a range");
    Command::Network(NetworkCommand::Enable(NetworkSettings { pool, port: world.rng.u16(1..3) }))
}

/// The apps compete for a few hosts, ports and names.
fn deploy(world: &mut World<'_>, app: &str) -> Command {
    let rng = &mut world.rng;
    let labels = json!({"VIP_0": format!("/s{}:80", rng.u8(..3))});
    let mut document = json!({"id": app, "cmd": format!("serve {}", rng.u8(..3)), "instances": rng.u32(1..5), "cpus": 0.1,
            "mem": 32, "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}});
    if rng.u8(..3) > 0 {
        let label =
            ["GANTRY_REPLICAS", "GANTRY_SEGMENTS", "GANTRY_DIRECT_PORTS", "GANTRY_ALIASES"][rng.usize(..4)];
        document["networks"] = json!([{"mode": "container", "name": "gantry", "labels": {label: "true"}}]);
        let mapping = json!({"containerPort": 80, "protocol": "udp,tcp", "labels": labels});
        document["container"] =
            json!({"type": "DOCKER", "docker": {"image": "web"}, "portMappings": [mapping]});
    } else {
        document["portDefinitions"] = json!([{"port": 0, "labels": labels}]);
    }
    let host = HOSTS[rng.usize(..HOSTS.len())];
    match rng.u8(..4) {
        0 => {
            document["routes"] = json!([{"host": host, "path": app, "forwardAuth": {"url": "http://db/"}}, {"tcpPort": rng.u16(7000..7009)}])
        }
        1 => document["routes"] = json!([{"tcpPort": rng.u16(7000..7009), "publish": "all"}]),
        _ => document["labels"] = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": host}),
    }
    if document["id"] == WITH_PRIMARY {
        document["primaryCheck"] = json!({"command": {"value": "is-primary"}});
    }
    let app = spec::app::create(&document, &Features::default()).expect("a valid definition");
    Command::Deploy(world.change(vec![app]))
}

/// Deploys a Traefik with an app behind it, or removes the Traefik alone.
fn toggle_traefik(world: &mut World<'_>) -> Command {
    let app = |path| {
        let document = json!({"id": path, "cmd": "serve", "instances": 0, "portDefinitions": [{"port": 0}],
                "labels": {"traefik.http.routers.a.rule": "Host(`admin.test`)"}});
        spec::app::create(&document, &Features::default()).expect("a valid definition")
    };
    let (put, remove) = match world.state().app(&id("/c/traefik")) {
        None => (vec![app("/c/admin"), app("/c/traefik")], Vec::new()),
        Some(_) => (Vec::new(), vec![id("/c/traefik")]),
    };
    Command::Deploy(Deploy { remove, ..world.change(put) })
}

fn store_certificate(world: &mut World<'_>) -> Command {
    let now = world.state().now;
    let certificate = ServerCertificate {
        source: CertificateSource::Local,
        chain: world.now().to_string(),
        sealed_key: Vec::new(),
        obtained_at: now,
        expires_at: now.plus_seconds(3600),
    };
    let host = HOSTS[world.rng.usize(..HOSTS.len())].into();
    Command::Certificates(CertificateCommand::Store { host, certificate })
}
