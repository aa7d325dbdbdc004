//! Compares the CPU architectures of an image with those of the agents.

use std::collections::BTreeSet;

use anyhow::bail;
use api::AgentPlatform;

/// Returns the architecture that all agents have, if there is one.
pub(super) fn common_architecture(platforms: &[AgentPlatform]) -> Option<&str> {
    let first = platforms.first()?.architectures.first()?;
    platforms.iter().all(|platform| platform.architectures.first() == Some(first)).then_some(first)
}

/// Fails if no agent can run an image with these architectures, and returns a warning if only some can. An agent that does not
/// tell its architectures may run any. Also fails if agents need different variants, since an upload gives all of them the same.
pub(super) fn check(
    name: &str,
    image: &[&str],
    platforms: &[AgentPlatform],
) -> anyhow::Result<Option<String>> {
    let needed = platforms.iter().filter_map(|platform| platform.architectures.first());
    let needed =
        Vec::from_iter(BTreeSet::from_iter(needed.map(String::as_str).filter(|name| image.contains(name))));
    if needed.len() > 1 {
        bail!(
            "{name} has variants for {}, and a push would give all agents the same one: let them pull it from a registry, or build it \
             for one platform and keep its tasks on those machines with a constraint",
            needed.join(" and ")
        );
    }

    let is_unfit = |platform: &&AgentPlatform| {
        let names = &platform.architectures;
        !image.is_empty() && !names.is_empty() && !names.iter().any(|name| image.contains(&name.as_str()))
    };
    let unfit: Vec<_> = platforms.iter().filter(is_unfit).collect();
    let Some(most) = unfit.iter().max_by_key(|platform| platform.agents) else { return Ok(None) };
    let (built, needed) = (image.join(" and "), &most.architectures[0]);
    if unfit.len() == platforms.len() {
        bail!(
            "{name} is built for {built}, an architecture that no agent runs: build it with `docker build --platform \
             linux/{needed}`, or let the agents pull it from a registry"
        );
    }
    let count: usize = unfit.iter().map(|platform| platform.agents).sum();
    Ok(Some(format!(
        "{name} is built for {built}, which {count} of the agents cannot run: keep its tasks off them with a constraint, or let \
         them pull a build for linux/{needed} from a registry"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platforms(lists: &[&str]) -> Vec<AgentPlatform> {
        let names = |list: &str| list.split_whitespace().map(str::to_owned).collect();
        lists.iter().map(|list| AgentPlatform { architectures: names(list), agents: 2 }).collect()
    }

    #[test]
    fn an_image_is_refused_only_if_no_agent_can_run_it() {
        let error = check("web", &["arm64"], &platforms(&["amd64 386"])).unwrap_err().to_string();
        assert!(error.contains("arm64") && error.contains("--platform linux/amd64"), "{error}");
        for agents in [&["amd64", "arm64"], &["amd64", ""]] {
            let warning = check("web", &["arm64"], &platforms(agents)).unwrap().unwrap();
            assert!(warning.contains("2 of the agents"), "{warning}");
        }
        for (image, agents) in [
            (&["arm64"][..], &["amd64 386 arm64"][..]),
            (&["arm64", "amd64"], &["amd64", "amd64 386"]),
            (&["arm64"], &[""]),
            (&["arm64"], &[]),
            (&[], &["amd64"]),
        ] {
            assert_eq!(check("web", image, &platforms(agents)).unwrap(), None, "{image:?} {agents:?}");
        }
    }

    #[test]
    fn an_image_of_which_agents_need_different_variants_is_refused() {
        let error =
            check("web", &["arm64", "amd64"], &platforms(&["amd64", "arm64"])).unwrap_err().to_string();
        assert!(error.contains("variants for amd64 and arm64"), "{error}");
    }

    #[test]
    fn agents_have_a_common_architecture_only_if_all_name_the_same() {
        assert_eq!(common_architecture(&platforms(&["arm64", "arm64 amd64"])), Some("arm64"));
        for agents in [&["amd64 arm64", "arm64"][..], &["amd64", ""], &[]] {
            assert_eq!(common_architecture(&platforms(agents)), None);
        }
    }
}
