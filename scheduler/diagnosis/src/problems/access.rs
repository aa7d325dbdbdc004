//! Finds the protections that a cluster has not turned on yet.

use spec::ids::GroupId;
use spec::policy::Policy;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};

/// Returns what a cluster that has been upgraded still allows. New ones begin with nothing allowed.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let tokens = (!view.requires_tokens).then_some((
        ProblemCause::NoTokens,
        "REST API",
        "any client that reaches it may change everything, since requests need no access token; `clusterctl token \
         require` changes that",
        "clusterctl token list",
    ));
    let is_optional = view.state.trust.authority.is_some() && !view.requires_tls;
    let tls = is_optional.then_some((
        ProblemCause::OptionalTls,
        "TLS",
        "the leader accepts connections without TLS, so any machine that reaches it can join as an agent and get secrets; \
         restart all masters with `--tls require` when `clusterctl agents` shows a certificate for each agent",
        "clusterctl agents",
    ));
    // What a group does not decide for itself, the root does.
    let is_open = view.state.access.policy_in(&GroupId::root()) == Policy::default();
    let policy = is_open.then_some((
        ProblemCause::NoPolicy,
        "policy",
        "apps in groups without a policy may use root, privileged containers and all files of the machines; \
         `clusterctl policy set / --strict` changes that",
        "clusterctl policy show /",
    ));
    let found = tokens.into_iter().chain(tls).chain(policy).filter(move |_| view.is_public);
    found.map(|(cause, name, reason, command)| Problem {
        severity: Severity::Warning,
        kind: ProblemKind::Access,
        name: name.to_owned(),
        reason: reason.to_owned(),
        since: None,
        command: command.to_owned(),
        cause,
        host: None,
        agent: String::new(),
        is_unknown: false,
    })
}
