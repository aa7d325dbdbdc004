//! Starts the checks of a running task, and applies their results to its report (`checks::results` counts them). Pure.

use base::time::Timestamp;
use spec::app::{App, PrimaryCheck};
use spec::task::agent_text;
use spec::task::image::ImageHealth;
use spec::wire::ReadinessReport;

use super::{LocalTask, Phase, TaskContext};
use crate::core::checks::{CheckKey, ProbeResult, results};
use crate::core::effect::{CheckTarget, Effect};

/// Least time between two reports that only give another reason for the failure of a primary check, which runs every second.
const REASON_PAUSE_MILLIS: u64 = 10_000;
/// A task that is older when its checks begin has run under an earlier agent process, and has most likely opened its ports.
const JUST_STARTED_MILLIS: u64 = 10_000;

impl LocalTask {
    pub(in crate::core) fn start_checks(&mut self, cx: &mut TaskContext<'_>) {
        let (Some(app), Some(runtime)) = (self.app.clone(), self.own_runtime()) else {
            return;
        };
        let has_image_check = self.report.image.as_ref().is_some_and(|image| image.health.is_some());
        let follows_image = has_image_check && self.id().app().is_some() && !self.is_part();
        let has_checks =
            !app.health_checks.is_empty() || !app.readiness_checks.is_empty() || app.primary_check.is_some();

        let target = CheckTarget {
            task: self.id().clone(),
            runtime,
            app,
            host_ports: self.host_ports.to_vec(),
            addresses: self.report.addresses.clone(),
            age_millis: self.started_at.map_or(0, |at| cx.now.millis_since(at)),
        };
        let ports = target.probed_ports();

        // The first report has to say so, or the task would get visitors until its first probe.
        if target.age_millis < JUST_STARTED_MILLIS {
            ports.iter().for_each(|index| _ = self.set_port_closed(*index, true));
        }
        if has_checks || follows_image || !ports.is_empty() {
            cx.effects.push(Effect::StartChecks(target));
        }
    }

    /// Returns whether that changes the report.
    fn set_port_closed(&mut self, index: usize, is_closed: bool) -> bool {
        let reports = &mut self.report.readiness;
        match (reports.iter().position(|report| report.closed_port() == Some(index)), is_closed) {
            (None, true) => reports.push(ReadinessReport::of_closed_port(index)),
            (Some(position), false) => _ = reports.remove(position),
            _ => return false,
        }
        true
    }

    fn on_port_result(&mut self, index: usize, result: &ProbeResult, cx: &mut TaskContext<'_>) {
        let is_closed = match result {
            ProbeResult::Passed(_) => false,
            ProbeResult::Failed(..) => true,
            ProbeResult::Ignored | ProbeResult::NotRun(_) => return,
        };
        if self.set_port_closed(index, is_closed) {
            self.report_results(cx);
        }
    }

    /// Applies one check result to the report.
    pub(in crate::core) fn probed(&mut self, key: &CheckKey, result: &ProbeResult, cx: &mut TaskContext<'_>) {
        let (Phase::Running, Some(app), Some(since)) = (self.phase, self.app.clone(), self.started_at) else {
            return;
        };
        let before = results::verdict(&self.report, &app);
        let changed = match *key {
            CheckKey::Health(index) => self.on_health_result(index, &app, since, result, cx.now),
            CheckKey::Readiness(index) => self.on_readiness_result(index, &app, result),
            CheckKey::Primary => return self.on_primary_result(result, cx),
            CheckKey::Port(index) => return self.on_port_result(index, result, cx),
        };
        let is_urgent = results::verdict(&self.report, &app) != before;
        let (waited, pause) = (cx.now.millis_since(self.reported_at), results::pause_millis(&app));
        if waited >= results::REPORT_MILLIS || changed && (is_urgent || waited >= pause) {
            self.report_results(cx);
        } else if changed {
            self.timer.get_or_insert(cx.now.plus_millis(pause - waited));
        }
    }

    /// Applies the state of the `HEALTHCHECK` of the task's image to the report.
    pub(in crate::core) fn image_checked(&mut self, health: ImageHealth, cx: &mut TaskContext<'_>) {
        if self.phase == Phase::Running
            && let Some(image) = &mut self.report.image
            && image.health.as_ref().is_none_or(|known| known.differs_from(&health))
        {
            image.health = Some(health);
            self.queue_report(cx);
        }
    }

    /// Reports that Docker has paused the container of an app's task, or lets it run again.
    pub(in crate::core) fn set_paused(&mut self, is_paused: bool, cx: &mut TaskContext<'_>) {
        if self.id().app().is_none() || self.is_part() {
            return;
        }
        let paused = ImageHealth::Unhealthy(agent_text::PAUSED.to_owned());
        if is_paused {
            return self.image_checked(paused, cx);
        }
        if self.phase == Phase::Running
            && let Some(image) = &mut self.report.image
            && image.health.take_if(|health| *health == paused).is_some()
        {
            self.queue_report(cx);
        }
    }

    pub(in crate::core) fn report_results(&mut self, cx: &mut TaskContext<'_>) {
        self.timer = self.prove(cx.now);
        self.queue_report(cx);
        self.save_checkpoint(cx);
    }

    /// Reports each change at once, since clients wait for it.
    fn on_primary_result(&mut self, result: &ProbeResult, cx: &mut TaskContext<'_>) {
        let report = match result {
            ProbeResult::Passed(_) => {
                ReadinessReport { name: PrimaryCheck::RESULT.to_owned(), ready: true, last_response: None }
            }
            ProbeResult::Failed(reason, _) => ReadinessReport {
                name: PrimaryCheck::FAILURE.to_owned(),
                ready: false,
                last_response: Some((0, String::new(), reason.clone())),
            },
            ProbeResult::Ignored | ProbeResult::NotRun(_) => return,
        };

        let is_own =
            |known: &ReadinessReport| [PrimaryCheck::RESULT, PrimaryCheck::FAILURE].contains(&&*known.name);
        let reports = &mut self.report.readiness;
        if let Some(known) = reports.iter().find(|known| is_own(known)) {
            let is_only_other_reason = known.ready == report.ready;
            if *known == report
                || is_only_other_reason && cx.now.millis_since(self.reported_at) < REASON_PAUSE_MILLIS
            {
                return;
            }
        }
        reports.retain(|known| !is_own(known));
        reports.push(report);
        self.report_results(cx);
    }

    fn on_health_result(
        &mut self,
        index: u32,
        app: &App,
        since: Timestamp,
        result: &ProbeResult,
        now: Timestamp,
    ) -> bool {
        let Some(check) = app.health_checks.get(index as usize) else {
            return false;
        };
        let reports = &mut self.report.health;
        let position = reports.iter().position(|report| report.check == index);
        let mut report = position.map(|index| reports.remove(index));
        let changed = results::note_health(&mut report, index, check, since, result, now);
        reports.extend(report);
        reports.sort_by_key(|report| report.check);
        changed
    }

    fn on_readiness_result(&mut self, index: u32, app: &App, result: &ProbeResult) -> bool {
        let Some(check) = app.readiness_checks.get(index as usize) else {
            return false;
        };
        let reports = &mut self.report.readiness;
        let position = reports.iter().position(|report| report.name == check.name);
        let mut report = position.map(|index| reports.remove(index));
        let changed = results::note_readiness(&mut report, check, result);
        reports.extend(report);
        reports.sort_by(|a, b| a.name.cmp(&b.name));
        changed
    }
}
