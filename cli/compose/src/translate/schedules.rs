//! `x-schedule`, which makes a service a command that runs at certain times.

use spec::app::{AppRestart, AppSchedule, RestartPolicy};
use spec::job::cron::{Cron, InvalidCron, time_zone};

use super::definition::UpgradeStrategy;
use super::draft::AppDraft;

/// Takes from such a service all that is for one that keeps running, as an anchor or `extends` may have given it. Returns whether it
/// also runs in previews; `None` for any other service.
pub(super) fn read(draft: &mut AppDraft<'_>, dependents: &[String]) -> Option<bool> {
    let setting = Some(draft.service.get("x-schedule")).filter(|setting| setting.is_set())?;
    setting.accept();
    let keys = setting.value.as_object();
    for key in keys.into_iter().flat_map(|keys| keys.keys()) {
        if !["cron", "timezone", "previews"].contains(&key.as_str()) {
            setting.get(key).reject("is unknown: the keys are cron, timezone and previews");
        }
    }
    let written = if keys.is_some() { setting.get("cron") } else { setting.clone() };
    let text = written.value.as_str().unwrap_or_default().trim();
    let timezone = setting.get("timezone").text().unwrap_or_else(|| "UTC".to_owned());
    if time_zone(&timezone).is_none() {
        setting.get("timezone").reject("must be a time zone, such as Europe/Berlin");
    }
    if let [_, rest @ ..] = &Vec::from_iter(text.split_whitespace())[..]
        && rest.len() == 5
    {
        written.reject(format_args!(
            "must have five fields, as in a crontab. If the first one is for seconds, as in Ofelia and Spring, write \"{}\"",
            rest.join(" ")
        ));
        return None;
    }
    let Ok(cron) = expanded(text).parse::<Cron>() else {
        written.reject(format_args!(
            "must be minute, hour, day, month and weekday, such as \"30 4 * * *\", or a word such as @daily: {}",
            InvalidCron::reason_for(text)
        ));
        return None;
    };
    if draft.is_global() || draft.app.autoscale.is_some() {
        setting.reject("runs one task, so the service can neither be global nor scale automatically");
    }
    if dependents.contains(&draft.app.id) {
        setting.reject("makes the service run only at its times, so no other one can depend on it");
    }
    if !draft.app.routes.is_empty() {
        setting.warn("leaves out the service's ports and domains");
    }
    let app = &mut draft.app;
    app.schedule = Some(AppSchedule { cron, timezone });
    app.instances = app.instances.min(Some(1));
    // Without a limit the attempts would go on until the next run.
    app.restart = app
        .restart
        .filter(|it| it.attempts.is_some())
        .or(Some(AppRestart { policy: RestartPolicy::Never, attempts: None }));
    (app.restart_in_place, app.run_to_completion, app.keep_unhealthy) = (false, false, false);
    app.keep_exited = false;
    app.routes.clear();
    app.health_checks.clear();
    app.labels.retain(|name, _| !name.starts_with("traefik."));
    app.upgrade_strategy = UpgradeStrategy {
        min_healthy_seconds: Some(0),
        image_health_check: Some(false),
        ..UpgradeStrategy::default()
    };
    let previews = setting.get("previews");
    Some(previews.value == true || previews.value.as_str().and_then(spec::reader::parse_flag) == Some(true))
}

fn expanded(text: &str) -> &str {
    match text {
        "@hourly" => "0 * * * *",
        "@daily" | "@midnight" => "0 0 * * *",
        "@weekly" => "0 0 * * 0",
        "@monthly" => "0 0 1 * *",
        "@yearly" | "@annually" => "0 0 1 1 *",
        text => text,
    }
}
