//! Finds the protections that a cluster has not turned on yet.

use base::ids::GroupId;
use spec::policy::Policy;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

/// Returns what a cluster that has been upgraded still allows. New ones begin with nothing allowed.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let tokens =
        (!view.requires_tokens).then_some((ProblemCause::NoTokens, "REST API", ProblemReason::NoTokens));
    let is_optional = view.state.trust.authority.is_some() && !view.requires_tls;
    let tls = is_optional.then_some((ProblemCause::OptionalTls, "TLS", ProblemReason::OptionalTls));
    // What a group does not decide for itself, the root does.
    let is_open = view.state.access.policy_in(&GroupId::root()) == Policy::default();
    let policy = is_open.then_some((ProblemCause::NoPolicy, "policy", ProblemReason::NoPolicy));
    let found = tokens.into_iter().chain(tls).chain(policy).filter(move |_| view.is_public);
    found.map(|(cause, name, reason)| {
        Problem::new(Severity::Warning, ProblemKind::Access, name.to_owned(), cause, reason)
    })
}
