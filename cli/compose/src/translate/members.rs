//! `x-members` and `x-primary-check`, for services that replicate their data themselves.

use spec::app::{CheckCommand, HealthProtocol, PrimaryCheck};
use spec::limits::MEMBERS_MAX;

use super::Surroundings;
use super::definition::{ContainerMount, PersistentSize, SharedMount};
use super::draft::AppDraft;
use super::setting::Setting;

pub(super) fn read(draft: &mut AppDraft<'_>) {
    draft.app.primary_check = primary_check(&draft.service.get("x-primary-check"));
    let setting = draft.service.get("x-members");
    if setting.value.is_null() {
        return;
    }
    let count = setting.text().and_then(|text| text.trim().parse().ok());
    let Some(count @ 1..=MEMBERS_MAX) = count else {
        return setting.reject(format!("must be a number from 1 to {MEMBERS_MAX}"));
    };
    let has_replicas = ["deploy.replicas", "scale"].iter().any(|key| draft.service.at(key).is_set());
    if has_replicas && draft.app.instances != Some(count)
        || draft.is_global()
        || ["x-autoscale", "x-schedule"].iter().any(|key| draft.service.get(key).is_set())
    {
        setting.reject("is the number of containers, which rules out other replicas, `mode: global`, x-autoscale and x-schedule");
    }
    if count == 2 {
        setting.warn("has no majority without either of two members: use 3");
    }
    for key in ["x-mirror", "x-failover"] {
        draft.service.get(key).ignore("members replicate their data themselves");
    }
    (draft.app.members, draft.app.instances) = (true, Some(count));
}

fn primary_check(setting: &Setting<'_>) -> Option<PrimaryCheck> {
    if setting.value.is_null() {
        return None;
    }
    for (key, value) in setting.entries() {
        if !["test", "port", "path", "interval", "timeout"].contains(&key.as_str()) {
            value.reject("is unknown: the keys are test, port, path, interval and timeout");
        }
    }
    let command = match &setting.get("test").texts()[..] {
        [kind, argv @ ..] if kind == "CMD" => {
            Some(CheckCommand { value: argv.join(" "), argv: argv.to_vec() })
        }
        [kind, words @ ..] if kind == "CMD-SHELL" => {
            Some(CheckCommand { value: words.join(" "), argv: Vec::new() })
        }
        [line] => Some(CheckCommand { value: line.clone(), argv: Vec::new() }),
        _ => None,
    };
    let (port, path) = (setting.get("port").parsed("a port"), setting.get("path").text());
    let protocol = match (&command, port, &path) {
        (Some(command), None, None) if !command.value.trim().is_empty() => HealthProtocol::Command,
        (None, Some(1..), Some(_)) => HealthProtocol::MesosHttp,
        _ => {
            setting.reject("needs either `port` and `path`, or a `test` as in `healthcheck`");
            return None;
        }
    };
    Some(PrimaryCheck {
        protocol,
        command,
        interval_seconds: setting.get("interval").seconds().unwrap_or(PrimaryCheck::INTERVAL_SECONDS),
        path,
        port,
        port_index: None,
        timeout_seconds: setting.get("timeout").seconds().unwrap_or(PrimaryCheck::TIMEOUT_SECONDS),
    })
}

/// Turns the named volumes of services with members into persistent ones, which each member has for itself.
pub(super) fn divide_volumes(surroundings: &Surroundings<'_>, drafts: &mut [AppDraft<'_>]) {
    let mounted = |draft: &AppDraft<'_>| {
        Vec::from_iter(draft.app.shared_volumes.iter().map(|it| (it.name.clone(), draft.name.clone())))
    };
    let users = Vec::from_iter(drafts.iter().flat_map(mounted));
    for draft in drafts.iter_mut().filter(|draft| draft.app.members) {
        let (setting, service, app) = (draft.service.get("x-members"), &draft.name, &mut draft.app);
        if app.shared_volumes.is_empty() {
            setting.reject("needs a named volume, for the data of each member");
        }
        for SharedMount { name, target, read_only, sub_path, .. } in std::mem::take(&mut app.shared_volumes) {
            let is_named =
                |mount: &Setting<'_>| mount.value["type"] == "volume" && mount.value["target"] == target;
            if sub_path.is_some()
                || super::is_external_volume(&name)
                || !draft.service.get("volumes").items().iter().any(is_named)
            {
                setting.reject(format!(
                    "keeps data only in whole named volumes of the project, which {name} is not"
                ));
            } else if let Some((_, other)) = users.iter().find(|(used, by)| *used == name && by != service) {
                setting.reject(format!("gives each member its own {name}, so {other} cannot mount that"));
            } else if surroundings.volumes.contains(&name) {
                setting.reject(format!(
                    "would start empty, but {name} has data. To move in: dump the data, run `clusterctl compose down {service}`, which \
                     keeps that volume, give the members a volume of another name, run `up`, and load the dump"
                ));
            }
            if app.member_volumes().all(|known| *known != name) {
                // The size is only reserved, and Compose's volumes reserve nothing.
                let persistent = Some(PersistentSize { size: 1 });
                app.container.volumes.push(ContainerMount {
                    container_path: name.clone(),
                    mode: Some("RW"),
                    persistent,
                    ..ContainerMount::default()
                });
            }
            let mode = Some(if read_only { "RO" } else { "RW" });
            app.container.volumes.push(ContainerMount {
                container_path: target,
                host_path: Some(name.into()),
                mode,
                ..ContainerMount::default()
            });
        }
    }
}
