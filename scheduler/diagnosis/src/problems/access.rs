//! Finds the protections that a cluster has not turned on yet, and the registry logins that no longer work.

use base::ids::GroupId;
use spec::policy::Policy;
use spec::task::registry::registry_of_secret;
use state::{State, secret_group};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::rejected_logins::{RejectedLogins, standing};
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

pub(super) fn rejected_logins(rejected: &RejectedLogins, state: &State) -> impl Iterator<Item = Problem> {
    standing(rejected, state).into_keys().filter_map(|name| {
        let (registry, group) = (registry_of_secret(&name)?, secret_group(&name)?);
        let (name, option) = match group.is_root() {
            true => (registry.clone(), String::new()),
            false => (format!("{group}/{registry}"), format!(" --group {group}")),
        };
        let reason = ProblemReason::RejectedLogin(registry + &option);
        Some(Problem::new(Severity::Warning, ProblemKind::Access, name, ProblemCause::RejectedLogin, reason))
    })
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;
    use spec::task::registry::login_secret;
    use state::SecretRecord;

    use super::*;

    #[test]
    fn a_rejected_login_is_a_problem_until_it_is_replaced() {
        let name = login_secret(&GroupId::parse("/shop").unwrap(), "ghcr.io");
        let rejected = RejectedLogins::from([(name.clone(), Timestamp::from_millis(1))]);
        let reasons = |stored_at| {
            let mut state = State::default();
            let secret =
                SecretRecord { changed_at: Timestamp::from_millis(stored_at), ..SecretRecord::default() };
            state.access.secrets.insert(name.as_str().into(), secret.into());
            Vec::from_iter(rejected_logins(&rejected, &state).map(|problem| problem.reason.to_string()))
        };
        assert!(
            reasons(1)[0].contains("`clusterctl images login ghcr.io --group /shop`"),
            "{:?}",
            reasons(1)
        );
        assert!(reasons(2).is_empty());
    }
}
