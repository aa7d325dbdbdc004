//! Logs when a problem begins and ends, each on a line of its own with the host or the app ([`ProblemLog`]). The leader
//! reports the problems of the cluster, and each master that it knows no leader. Notifications use the same checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::GroupId;
use diagnosis::alerts::Findings;
use diagnosis::problems::{
    ClusterView, Problem, ProblemCause, ProblemChange, ProblemKind, ProblemLog, no_leader, problems,
};
use system::clock::now;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::context::notifier::ProblemCheck;
use crate::context::{Leadership, MasterContext};

/// Shortest pause between two checks.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// In a large cluster a check takes longer. The pause is this many times as long, so that checks cost little.
const PAUSE_FACTOR: u32 = 20;

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let (mut own, mut led) = (ProblemLog::default(), ProblemLog::default());
    let mut leaderships = cluster.watch_leadership();
    let mut pause = PAUSE_MIN;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        let begin = Instant::now();
        let leadership = current_leadership(&mut leaderships, &mut led);
        let is_missing = !leadership.leading && leadership.leader_http.is_none();
        // If the reason is the disk of this master, the log says so already.
        let is_explained = cluster.disks.hung_for().is_some();
        let missing = (is_missing && !is_explained).then(|| no_leader(&cluster.options.name));
        write(own.update(missing.into_iter().collect(), cluster.elapsed()));
        if leadership.leading {
            let found = cluster_problems(&cluster).await;
            let times = cluster.problem_times.load().updated(&found, now());
            cluster.problem_times.store(times.into());
            write(led.update(found, cluster.elapsed()));
        } else {
            cluster.problem_times.store(Arc::default());
        }
        pause = PAUSE_MIN.max(begin.elapsed() * PAUSE_FACTOR);
    }
}

/// Returns the current leadership. If it has changed, the log begins anew, also if this master led before: a new leader has not
/// judged the agents yet, and would log the end of problems that go on.
fn current_leadership(leaderships: &mut watch::Receiver<Leadership>, led: &mut ProblemLog) -> Leadership {
    let current = leaderships.borrow_and_update();
    if current.has_changed() {
        *led = ProblemLog::default();
    }
    current.clone()
}

/// Returns what is not well in the cluster that this master leads, and passes it on to the notification channels.
async fn cluster_problems(cluster: &Arc<MasterContext>) -> Vec<Problem> {
    let at = cluster.elapsed();
    let masters = cluster.masters().await.unwrap_or_default();
    let cluster = cluster.clone();
    let finding = system::tasks::spawn_blocking(move || {
        let view = ClusterView {
            state: &cluster.state(),
            reports: &cluster.queue_reports.load(),
            waiting_runs: &cluster.waiting_runs.load(),
            agents: &cluster.observed_conditions(),
            ingresses: Some(&cluster.ingress_summaries()),
            set_aside: &cluster.volumes.set_aside.load(),
            volume_findings: &cluster.volumes.findings.load(),
            failing_routes: &cluster.loads.failing_routes.load(),
            outlook: &cluster.loads.outlook.load(),
            rejected_logins: &cluster.rejected_logins.load(),
            host_addresses: &cluster.host_addresses.load(),
            blocked_transfers: &cluster.transfers.blocked(),
            masters: &masters,
            is_public: cluster.options.is_public(),
            requires_tokens: cluster.requires_tokens(),
            requires_tls: cluster.options.requires_tls(),
            now: now(),
        };
        let found = problems(view);
        let mut by_group = BTreeMap::new();
        for group in view.state.alerting.channels.values().filter_map(|channel| channel.group()) {
            by_group.entry(group).or_insert_with_key(|group| findings_in(&cluster, view, &found, group));
        }
        cluster.notifier.check.store(Arc::new(ProblemCheck {
            at,
            by_group,
            for_timeline: Findings::by_path(view.state, &found),
        }));
        found
    });
    match finding.await {
        Ok(problems) => problems,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Vec::new(),
        },
    }
}

/// Finds a group's problems anew from what its tokens see, because the reasons of `all` may name the apps of others.
fn findings_in(cluster: &MasterContext, view: ClusterView<'_>, all: &[Problem], group: &GroupId) -> Findings {
    if group.is_root() || all.is_empty() {
        return Findings::by_cause(view.state, all, group, view.now);
    }
    let view = ClusterView {
        state: &view.state.visible_in(group),
        reports: &cluster.queue_reports_in(group),
        waiting_runs: &cluster.waiting_runs_in(group),
        agents: &view.agents.without_reports(),
        ..view
    };
    Findings::by_cause(view.state, &problems(view), group, view.now)
}

fn write(changes: Vec<ProblemChange>) {
    for change in changes {
        let (ProblemChange::Begins(problem) | ProblemChange::Ends(problem)) = &change;
        let named = |kind| (problem.kind == kind).then_some(problem.name.as_str());
        let (host, app) = (problem.host.as_deref(), problem.app());
        let host = host.or(named(ProblemKind::Route).filter(|_| problem.cause == ProblemCause::Certificate));
        let (job, master) = (named(ProblemKind::Job), named(ProblemKind::Master));
        let (text, reason) = (problem.cause.text(), problem.reason.to_string());
        match change {
            ProblemChange::Begins(_) => warn!(host, app, job, master, reason, "{text}"),
            ProblemChange::Ends(_) => info!(host, app, job, master, "no longer: {text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_that_leads_again_logs_no_end_of_what_it_saw_before() {
        let (sender, mut leaderships) = watch::channel(Leadership { leading: true, ..Leadership::default() });
        for (is_interrupted, ends) in [(false, 1), (true, 0)] {
            let mut led = ProblemLog::default();
            for second in [0, 10] {
                led.update(vec![no_leader("m1")], Duration::from_secs(second));
            }
            if is_interrupted {
                sender.send_modify(|leadership| leadership.leading = false);
                sender.send_modify(|leadership| leadership.leading = true);
            }
            assert!(current_leadership(&mut leaderships, &mut led).leading);
            assert_eq!(led.update(Vec::new(), Duration::from_secs(100)).len(), ends);
        }
    }
}
