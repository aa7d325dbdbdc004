//! The page of a Compose project: its services, problems, data, releases and logs.

use base::ids::GroupId;
use diagnosis::problems::{Problem, ProblemGroup, ProblemKind, group_by_cause};
use maud::{Markup, html};
use views::json::cluster_status::all_problems;

use super::apps::{AppSummary, GroupSummary};
use super::log_view::{LOG_TASKS_MAX, log_view, search_link};
use super::overview::{deployments, problem_list};
use super::workloads::{Workload, services, workload_table};
use super::{protection, releases};
use crate::context::PageContext;
use crate::parts::action::Action;
use crate::parts::elements::{age, badge, list_page};
use crate::parts::heading::{Masthead, tabs};
use crate::parts::layout::Page;
use crate::route::{group_url, project_url};

/// Returns the page. It works for any top-level group, so it outlives the last service of a project.
pub(super) fn page(context: &PageContext<'_>, path: &str) -> Page {
    let Some(group) = GroupId::parse(path).ok().filter(|group| context.state.has_group(group.as_str()))
    else {
        return Page::missing(&format!("The project {path}"));
    };
    let apps = services(context, group.as_str());
    let title = group.as_str().trim_start_matches('/');
    if context.query.get("tab") == Some("logs") {
        let tasks: usize = apps.iter().map(|app| app.entry.task_summary.total as usize).sum();
        // Anyone who may deploy can set the label, and people paste this command into a shell.
        let name = context
            .state
            .project_name(group.as_str())
            .filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)));
        let command = format!("clusterctl compose -p {} logs --follow", name.unwrap_or(title));
        let content = html! {
            (heading(context, &group, &apps, "Logs"))
            (log_view(context.query, &[], &format!("group={group}"), &command))
            @if tasks > LOG_TASKS_MAX { p.quiet data-key="sources" { "Showing " (LOG_TASKS_MAX) " of " (tasks) " tasks." } }
            (search_link(group.as_str()))
        };
        return Page::new(format!("Logs of {title}"), format!("app:{group}"), content)
            .loading(&["output.js"]);
    }
    let content = html! { (heading(context, &group, &apps, "Overview")) (overview(context, &group, apps)) };
    Page::new(title, format!("app:{group} agent:"), content)
}

/// Returns the top of the project's pages. `shown` is the name of the current tab.
pub(super) fn heading(
    context: &PageContext<'_>,
    group: &GroupId,
    apps: &[AppSummary<'_>],
    shown: &str,
) -> Masthead {
    let summary = GroupSummary::of(apps);
    let url = project_url(group.as_str());
    let all = [
        ("Overview", url.clone()),
        ("Logs", format!("{url}?tab=logs")),
        ("Timeline", format!("/ui/timeline{group}")),
    ];
    Masthead {
        crumb: html! { a href="/ui/apps" { "Apps" } },
        name: html! { (group.as_str().trim_start_matches('/')) },
        state: html! { (summary.badge()) span.quiet { (summary.readiness()) }
            @if context.state.protected_group(group.as_str()).is_some() { " " (badge("blue", "protected")) }
        },
        tools: html! {
            @if let Some(release) = context.state.previous_release(group, context.now)
                && !context.state.was_just_rolled_back(group, context.now)
            {
                (releases::rollback(context, "Roll back", group, release))
            }
            (guard_button(context, group))
            a.button href=(group_url(group.as_str())) { "Manage apps" }
        },
        below: tabs(all.map(|(name, url)| (name, url, name == shown))),
    }
}

fn guard_button(context: &PageContext<'_>, group: &GroupId) -> Markup {
    let what = "deleting its data, restarting a service with data, and removing a password or a mirror";
    let (label, effect, method, option) = match context.state.access.protected.contains(group) {
        true => ("Unprotect", format!("Allows {what} without --override-protection."), "DELETE", " --off"),
        false => {
            ("Protect", format!("Refuses {what}, unless a command has --override-protection."), "PUT", "")
        }
    };
    let command = format!("clusterctl compose -p {} protect{option}", &group.as_str()[1..]);
    Action::new(label, effect, method, format!("/v1/protection{group}"), command).render(context.principal)
}

/// Says whether the project has variables in the cluster. Pages never show their values.
fn variables(context: &PageContext<'_>, group: &GroupId) -> Markup {
    html! {
        @if let Some(secret) = context.state.access.secrets.get(state::variables_secret(group).as_str()) {
            p.quiet data-key="variables" {
                "Its variables are in the cluster, and last changed " (age(secret.changed_at, context.now)) " ago: "
                code { "clusterctl compose -p " (&group.as_str()[1..]) " env list" }
            }
        }
    }
}

fn overview(context: &PageContext<'_>, group: &GroupId, mut apps: Vec<AppSummary<'_>>) -> Markup {
    apps.sort_by_key(|app| app.health);
    let rows: Vec<_> = apps.into_iter().map(Workload::of_app).collect();
    let shown = list_page(&rows, &project_url(group.as_str()), context.query);
    let mut problems =
        all_problems(context.state, context.measured, None, context.options.exposure, context.now);
    problems.retain(|problem| problem.kind == ProblemKind::Agent || concerns(problem, group));
    let causes = causes(context, group, &problems);
    html! {
        (releases::failure(context, group.as_str()))
        @if !causes.is_empty() {
            section.attention data-key="problems" aria-labelledby="problems" {
                h2 #problems { "Problems" }
                (problem_list(context, &causes, 0))
            }
        }
        (deployments(context, group, &causes))
        section data-key="services" aria-labelledby="services" {
            h2 #services { "Services" }
            (workload_table(context, &format!("{group}/"), shown.items))
            (shown.links)
            (variables(context, group))
        }
        (super::jobs::of_group(context, group))
        (protection::section(context, group, &problems))
        (releases::of_group(context, group.as_str()))
    }
}

fn concerns(problem: &Problem, group: &GroupId) -> bool {
    group.contains(&problem.name)
}

/// Groups problems by cause. A machine is listed only if it affects the project.
fn causes(context: &PageContext<'_>, group: &GroupId, problems: &[Problem]) -> Vec<ProblemGroup> {
    let (mut causes, _) = group_by_cause(context.state, problems, usize::MAX);
    causes.retain(|found| found.effects.iter().chain([&found.cause]).any(|problem| concerns(problem, group)));
    for found in &mut causes {
        context.measured.problem_times.complete(&mut found.cause);
    }
    causes
}
