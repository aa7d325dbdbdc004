//! The routes of the ingress, the network, the status and agents.

use super::*;
use crate::handlers::{firewall, ingress_settings, machines};

const START_EMPTY: Field = Field(
    "startEmpty",
    Text,
    "An app, job or shared volume that is to start empty, even if it has a mirror or a backup. Can be repeated.",
);

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Routes, "/v1/routes", VISIBLE, &[
        read(Barrier, Measured, "Lists routes with their backends and certificates, and the ingress agents.",
            |call| Box::pin(async move { ingress::list(call.api, call.request) }))
            .query(&[Field("id", Text, "Only the routes of this app or group."), STALE]).returns::<api::RouteList>(),
    ]),
    Route::new(Routes, "/v1/routes/ca", VISIBLE, &[
        read(Barrier, Measured, "Shows the local CA, which certifies hosts that have no other certificate.",
            |call| Box::pin(async move { ingress::local_authority(call.api) }))
            .query(&[STALE]).returns::<api::LocalAuthorityInfo>(),
    ]),
    Route::new(Network, "/v1/network", OF_SETTINGS, &[
        read(Barrier, Long, "Shows the cluster network: its settings, machines and addresses.",
            |call| Box::pin(async move { Ok(network::show(call.api)) })).returns::<api::NetworkStatus>(),
    ]),
    Route::new(Network, "/v1/network/enable", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Turns on the cluster network and service addresses.",
            |call| Box::pin(network::enable(call.api, call.request, call.body)))
            .takes::<api::NetworkChange>().returns::<api::NetworkStatus>(),
    ]),
    Route::new(Network, "/v1/network/disable", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Turns them off, unless a container is on the network.",
            |call| Box::pin(network::disable(call.api))).returns::<api::NetworkStatus>(),
    ]),
    Route::new(Network, "/v1/network/check", always(Operate, Cluster), &[
        change("POST", Barrier, Waiting, &[], "Tests the tunnel between every pair of machines.",
            |call| Box::pin(network::check(call.api))).returns::<api::NetworkCheck>(),
    ]),
    Route::new(Network, "/v1/firewall", OF_SETTINGS, &[
        read(Barrier, Long, "Shows what clients with public addresses reach.",
            |call| Box::pin(async move { Ok(firewall::show(call.api)) })).returns::<api::FirewallStatus>(),
    ]),
    Route::new(Network, "/v1/firewall/allow", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Lets a network reach all ports, or everybody reach a port.",
            |call| Box::pin(firewall::change(call.api, call.request, call.body, true)))
            .takes::<api::FirewallChange>().returns::<api::FirewallStatus>(),
    ]),
    Route::new(Network, "/v1/firewall/remove", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Takes back an entry of `allow`.",
            |call| Box::pin(firewall::change(call.api, call.request, call.body, false)))
            .takes::<api::FirewallChange>().returns::<api::FirewallStatus>(),
    ]),
    Route::new(Routes, "/v1/ingress", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows the trusted proxies, the host of the API and the hook job.",
            |call| Box::pin(ingress_settings::show(call.api, call.request)))
            .query(&[EMBED_HOOK_JOB, STALE]).returns::<api::IngressSettingsInfo>(),
        change("PATCH", Barrier, Measured, &[], "Changes them on every ingress.",
            |call| Box::pin(ingress_settings::change(call.api, call.request, call.body)))
            .query(&[EMBED_HOOK_JOB]).takes::<api::IngressSettingsInfo>().returns::<api::IngressSettingsInfo>(),
    ]),
    Route::new(Routes, "/v1/acme", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows whether certificates are ordered, and from which authority.",
            |call| Box::pin(async move { Ok(ingress::acme(call.api)) })).query(&[STALE]).returns::<api::AcmeInfo>(),
        change("PUT", Barrier, Measured, &[], "Turns ACME on, and retries failed orders.",
            |call| Box::pin(ingress::enable_acme(call.api, call.request, call.body)))
            .takes::<api::AcmeChange>().returns::<api::AcmeInfo>(),
        change("DELETE", Barrier, Measured, &[], "Turns ACME off. Certificates stay in use until they expire.",
            |call| Box::pin(ingress::set_acme(call.api, None))).returns::<api::AcmeInfo>(),
    ]),
    Route::new(Status, "/v1/status", VISIBLE, &[
        read(Barrier, Measured, "Lists the problems of the cluster, the worst first.",
            |call| Box::pin(async move { Ok(status::cluster(call.api).await) }))
            .query(&[STALE]).returns::<api::ClusterStatus>(),
    ]),
    Route::new(Status, "/v1/status/{appId}", OF_APP, &[
        read(Barrier, Measured, "Says how an app is doing, and why.",
            |call| Box::pin(async move { status::app(call.api, call.id) })).query(&[STALE]).returns::<api::AppStatus>(),
    ]),
    Route::new(Status, "/v1/load/{appId}", OF_APP, &[
        read(LeaderBarrier, Measured, "Shows the CPU, memory and traffic of an app over time.",
            |call| Box::pin(async move { status::load(call.api, call.request, call.id) }))
            .query(&[Field("range", Text, "`hour` (the default), `day` or `week`.")]).returns::<api::AppLoad>(),
    ]),
    Route::new(Status, "/v2/events", VISIBLE, &[
        read(Redirected, EventStream, "Sends events as they happen. The request needs `Accept: text/event-stream`.",
            |call| Box::pin(async move { events::stream(call.api, call.request) }))
            .sends("text/event-stream").query(&[
                Field("event_type[]", Text, "Only events of these types."),
                Field("plan-format", Choice(&["light"]), "Leaves the apps out of deployments."),
                Field("ids", Flag, "Adds ids. A client that sends the last one as `Last-Event-ID` continues there, or gets `gantry_events_missed`."),
                EXTENSIONS,
            ]),
    ]),
    // Metrics have the names of all apps. Programs that collect them may use any host name.
    Route::new(Status, "/metrics", always(View, Cluster), &[
        read(Local, Constant, "Shows the metrics of the master that is asked.",
            |call| Box::pin(async move { Ok(metrics::show(call.api, call.request).await) })).sends("text/plain"),
    ]).checks_hosts_of(HostCheck::Browsers)
        .also_at(&["/metrics/prometheus", "/v1/metrics", "/service/metronome/v1/metrics"]),
    Route::new(Status, "/ping", Anyone, &[
        read(Local, Constant, "Answers `pong`.",
            |call| Box::pin(async move { Ok(masters::ping(call.request)) })).sends("text/plain"),
    ]).checks_hosts_of(HostCheck::Nobody).also_at(&["/service/metronome/ping"]),
    Route::new(Status, "/help", VISIBLE, &[
        read(Local, Constant, "Lists the addresses of the API.",
            |_| Box::pin(async move { Ok(masters::help()) })).sends("text/plain"),
    ]),
    Route::new(Agents, "/v1/rebalance", always(Operate, Cluster), &[
        read(LeaderBarrier, Long, "Names the next app that a restart would spread better, and changes nothing.",
            |call| Box::pin(async move { agents::rebalance_step(call.api, call.request) }))
            .query(&[Field("after", Text, "Considers only the apps with a greater id.")]).returns::<api::RebalanceStep>(),
    ]),
    Route::new(Agents, "/v1/machines", OF_MACHINES, &[
        read(Barrier, Measured, "Lists machines, each with its agent and its master.", |call| Box::pin(machines::list(call.api)))
            .query(&[STALE]).returns::<api::MachineList>(),
    ]),
    Route::new(Agents, "/v1/machines/{machine}", ADMINISTRATORS, &[
        change("PATCH", Barrier, Measured, &[], "Records how SSH reaches a machine.",
            |call| Box::pin(machines::change(call.api, call.request, call.id, call.body)))
            .takes::<api::MachineChange>().returns::<api::MachineInfo>(),
        change("DELETE", Barrier, Waiting, &[], "Moves a machine's volumes and tasks to others, and removes its master and its agent.",
            |call| Box::pin(machines::remove(call.api, call.request, call.id))).returns::<api::MachineRemoval>().query(&[
                Field("machineIsOff", Flag, "If it does not respond: nothing runs there, and its volumes fail over."),
                Field("wipe", Flag, "Gives up the volumes that cannot move, and have no other copy and no backup."),
                START_EMPTY,
                Field("force", Flag, "Goes on although the other machines lack memory."),
                Field("deadline", Integer, "Seconds from the move of its last volume until remaining tasks are ended; 300 by default."),
                Field("keep", Flag, "Only moves its work, and keeps it in the cluster."),
                Field("by", Text, "The SSH address of the machine that replaces it, for `status`."),
            ]),
    ]),
    Route::new(Agents, "/v1/machines/{machine}/reboot", OF_MACHINES, &[
        change("POST", Barrier, Waiting, &[], "Takes the next step before or after the reboot of a machine. The body is `{}`, or the last `progress`.",
            |call| Box::pin(crate::handlers::reboots::step(call.api, call.request, call.id, call.body)))
            .takes::<serde_json::Map<String, serde_json::Value>>().returns::<api::RebootAnswer>().query(&[
                Field("force", Flag, "Also stops tasks that their apps cannot spare."),
                Field("giveUp", Flag, "Puts a machine that has not gone down back in service."),
            ]),
    ]),
    Route::new(Agents, "/v1/machines/{machine}/removal", ADMINISTRATORS, &[
        read(LeaderBarrier, Measured, "Refuses what the removal of a machine would, and lists the volumes that it would give up.",
            |call| Box::pin(machines::preview_removal(call.api, call.request, call.id))).returns::<api::MachineRemoval>().query(&[
                Field("machineIsOff", Flag, "As for the removal, like the other parameters."),
                Field("wipe", Flag, "Gives up the volumes that cannot move, and have no other copy and no backup."),
                START_EMPTY,
                Field("force", Flag, "Goes on although the other machines lack memory."),
                Field("keep", Flag, "Only moves its work."),
                Field("by", Text, "The SSH address of the machine that replaces it."),
            ]),
    ]),
    Route::new(Agents, "/v1/forecast", always(View, Cluster), &[
        read(LeaderBarrier, Long, "Says what the loss of each machine would do, for at most the 50 fullest.",
            |call| Box::pin(machines::forecast(call.api, call.request)))
            .query(&[Field("machine", Text, "Only the machine with this name or id.")]).returns::<api::ForecastList>(),
    ]),
    Route::new(Agents, "/v2/agents", OF_MACHINES, &[
        read(Barrier, Measured, "Lists agents.", |call| Box::pin(async move { agents::list(call.api, call.request) }))
            .query(&[EMBED_TASKS, LIMIT, CURSOR, STALE]).returns::<api::AgentList>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}", OF_MACHINES, &[
        read(Barrier, Measured, "Shows an agent.",
            |call| Box::pin(async move { agents::get(call.api, call.request, call.id) }))
            .query(&[EMBED_TASKS, STALE]).returns::<api::OneAgent>(),
        change("DELETE", Barrier, Measured, &[], "Forgets an agent that does not come back. Its tasks are replaced.",
            |call| Box::pin(agents::forget(call.api, call.request, call.id))).with_status(204)
            .query(&[Field("wipe", Flag, "Forgets it also if apps or jobs have data in persistent volumes there."), START_EMPTY]),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/cordon", OF_SCHEDULING, &[
        change("POST", Log, Measured, &[], "Places no new tasks on an agent.",
            |call| Box::pin(agents::schedule(call.api, call.request, call.id, SchedulingChange::Cordon)))
            .returns::<api::OneAgent>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/drain", OF_SCHEDULING, &[
        change("POST", Log, Measured, &[], "Moves the tasks of an agent to others.",
            |call| Box::pin(agents::drain(call.api, call.request, call.id))).returns::<api::OneAgent>()
            .query(&[Field("deadline", Integer, "Seconds after which tasks that are still there are ended."),
                Field("force", Flag, "Stops at once the members there that their majority cannot spare."),
                Field("moveVolumes", Flag, "Also moves its persistent volumes to other agents."),
                Field("reboot", Flag, "Records that the drain is for a reboot, which `clusterctl reboot` then continues.")]),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/resume", OF_SCHEDULING, &[
        change("POST", Log, Measured, &[], "Places tasks on an agent again.",
            |call| Box::pin(agents::schedule(call.api, call.request, call.id, SchedulingChange::Resume)))
            .returns::<api::OneAgent>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/off", OF_SCHEDULING, &[
        change("POST", Barrier, Waiting, &[], "Replaces the tasks of an agent at once, because its machine is off.",
            |call| Box::pin(agents::give_up_tasks(call.api, call.request, call.id))).returns::<api::OneAgent>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/revoke", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Refuses the certificate of an agent, and replaces its tasks.",
            |call| Box::pin(trust::revoke(call.api, call.id))).with_status(204),
    ]),
];
