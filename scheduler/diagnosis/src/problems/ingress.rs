//! Finds the problems of the load balancer: of ingresses, routes and certificates.

use spec::app::routing::RouteOrigin;
use spec::wire::is_public_ip;
use state::{CertificateWarning, HostCertificateStatus, RoutingScope};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::host_addresses;
use crate::measured::ingresses::IngressSummaries;
use crate::reasons::ProblemReason;

/// Returns all of them. Without an ingress that is the only one, since the cluster may have a proxy of its own that reads the
/// same labels.
pub(super) fn problems(view: ClusterView<'_>) -> Vec<Problem> {
    match view.ingresses {
        None => Vec::new(),
        Some(ingresses) if ingresses.is_empty() => no_ingress(view).into_iter().collect(),
        Some(ingresses) if ingresses.values().all(|ingress| ingress.is_on_demand) => {
            [Vec::from_iter(no_ingress(view)), of_ingresses(view, ingresses), of_routes(view)].concat()
        }
        Some(ingresses) => [
            of_ingresses(view, ingresses),
            of_routes(view),
            of_certificates(view),
            of_hosts(view, ingresses),
            Vec::from_iter(of_hook(view)),
        ]
        .concat(),
    }
}

fn no_ingress(ClusterView { state, agents, .. }: ClusterView<'_>) -> Option<Problem> {
    let routes = state.routes(RoutingScope::Declared).filter(|status| status.route.options.publish.is_none());
    let severities = routes.map(|status| match status.route.origin {
        RouteOrigin::Field(_) => Severity::Warning,
        _ => Severity::Notice,
    });
    let severity = severities.min().filter(|_| !state.agents.keys().any(|agent| agents.is_awaited(agent)))?;
    let (name, reason) = ("ingress".to_owned(), ProblemReason::NoIngress);
    Some(Problem::new(severity, ProblemKind::Route, name, ProblemCause::NoIngress, reason))
}

fn of_ingresses(view: ClusterView<'_>, ingresses: &IngressSummaries) -> Vec<Problem> {
    let troubled = ingresses.iter().filter(|(_, ingress)| !ingress.problems.is_empty());
    let problems = troubled.filter_map(|(id, ingress)| {
        let host = &view.state.agents.get(id)?.info.hostname;
        let reason = ProblemReason::Ingress(ingress.problems.clone());
        Some(Problem {
            host: Some(host.clone()),
            agent: id.to_string(),
            ..Problem::new(Severity::Warning, ProblemKind::Agent, host.clone(), ProblemCause::Ingress, reason)
        })
    });
    problems.collect()
}

/// Returns one problem for each app with routes that are not served.
fn of_routes(view: ClusterView<'_>) -> Vec<Problem> {
    let mut unserved: Vec<_> =
        view.state.routes(RoutingScope::Declared).filter(|route| route.obstacle.is_some()).collect();
    unserved.dedup_by(|one, other| one.app == other.app);
    let problems = unserved.into_iter().map(|route| {
        let (name, reason) = (route.app.to_string(), ProblemReason::RouteNotServed(route.into()));
        Problem::new(Severity::Warning, ProblemKind::Route, name, ProblemCause::RouteNotServed, reason)
    });
    problems.collect()
}

/// An unknown address may lead to an ingress through NAT, so only that of another agent is a warning.
fn of_hosts(view: ClusterView<'_>, ingresses: &IngressSummaries) -> Vec<Problem> {
    let state = view.state;
    let mut live = host_addresses::of_ingresses(state, ingresses);
    let declared = &state.certificates.ingress.public_addresses;
    let mut public = ingresses.keys().filter_map(|id| state.agents.get(id)?.info.public_ingress_ips().next());
    let Some(ingress) = public.next().or(declared.first().or(live.last()).copied()) else {
        return Vec::new();
    };
    let awaited = state.agents.values().filter(|agent| view.agents.is_awaited(&agent.id));
    live.extend(awaited.flat_map(|agent| host_addresses::of_machine(&agent.info)));
    let problems = host_addresses::checked_hosts(state, ingresses).into_iter().filter_map(|host| {
        let addresses = view.host_addresses.get(&host)?;
        let has_live = !addresses.is_disjoint(&live);
        let strays = addresses.difference(&live).copied();
        // A declared address that stands alone is a floating one, which a machine may have had when its agent started.
        let dead = strays.clone().filter(|ip| has_live || !declared.contains(ip)).find_map(|ip| {
            let mut infos = state.agents.values().map(|agent| &agent.info);
            Some((
                ip,
                infos.find(|info| info.ip == ip || info.outside.public_ips.contains(&ip))?.hostname.clone(),
            ))
        });
        // A private address in place of a public one would take the site off the internet.
        let instead =
            |found| Some(ingress).filter(|ip| !has_live && (is_public_ip(*ip) || !is_public_ip(found)));
        let severity = if dead.is_some() { Severity::Warning } else { Severity::Notice };
        let reason = match (dead, strays.clone().find(|ip| !declared.contains(ip))) {
            (Some((found, host)), _) => {
                ProblemReason::HostAtDeadMachine { found, host, instead: instead(found) }
            }
            (None, Some(found)) if instead(found).is_some() && declared.is_empty() => {
                ProblemReason::HostMisdirected { found, ingress }
            }
            (None, Some(found)) => {
                let all = declared.iter().chain([&found]).map(ToString::to_string);
                ProblemReason::HostElsewhere { found, declared: Vec::from_iter(all).join(",") }
            }
            (None, None) if addresses.is_empty() => ProblemReason::HostUnresolved { ingress },
            (None, None) => return None,
        };
        Some(Problem::new(severity, ProblemKind::Route, host, ProblemCause::HostMisdirected, reason))
    });
    problems.collect()
}

fn of_hook(ClusterView { state, .. }: ClusterView<'_>) -> Option<Problem> {
    let job = state.certificates.ingress.hook_job.as_ref();
    let job = job.filter(|job| state.job(job).is_none())?;
    let reason = ProblemReason::HookJobMissing(job.clone());
    Some(Problem::new(
        Severity::Warning,
        ProblemKind::Route,
        "ingress".to_owned(),
        ProblemCause::HookJob,
        reason,
    ))
}

fn of_certificates(ClusterView { state, now, .. }: ClusterView<'_>) -> Vec<Problem> {
    let problems = state.certificate_needs(RoutingScope::Declared).into_iter().filter_map(|need| {
        let status = state.certificate_status(&need, now);
        let severity = match (status.warning, &status.failure) {
            (Some(CertificateWarning::Expired), _) => Severity::Critical,
            (Some(CertificateWarning::AcmeOff | CertificateWarning::Wildcard), None) => Severity::Notice,
            _ => Severity::Warning,
        };
        let reason = certificate_reason(&status)?;
        Some(Problem {
            since: status.failure.map(|failure| failure.since),
            ..Problem::new(severity, ProblemKind::Route, need.host, ProblemCause::Certificate, reason)
        })
    });
    problems.collect()
}

/// Returns what is wrong with the certificate of a host.
pub fn certificate_reason(status: &HostCertificateStatus) -> Option<ProblemReason> {
    (status.warning.is_some() || status.failure.is_some())
        .then(|| ProblemReason::Certificate(status.clone().into()))
}
