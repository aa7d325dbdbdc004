//! What `deploy`, `apply` and `run` do about images of the local Docker.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use api::{AgentList, AgentPlatform, ImageList, PushedImageInfo, ReleasedImage};
use base::ids::GroupId;
use client::{MasterClient, Method};
use serde_json::Value;
use spec::task::image::{is_pushable, pushed_name};

use super::parts::parts_of;
use super::platforms;
use crate::host::local_docker::{self, LocalImage};
use crate::output::terminal;

pub const PATH: &str = "/v1/images";
/// Time for which a change waits for the local Docker, only to find out whether to suggest a push.
const SUGGESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// What a change does with the images of its definitions that the local Docker has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalImages {
    /// Says which ones the agents probably lack.
    Suggest,
    /// Says which ones it would push.
    Plan,
    /// Pushes them.
    Push,
}

impl LocalImages {
    /// Returns what `--push` and `--plan` ask for.
    pub fn of(pushes: bool, only_plans: bool) -> Self {
        match (pushes, only_plans) {
            (false, _) => Self::Suggest,
            (true, true) => Self::Plan,
            (true, false) => Self::Push,
        }
    }

    /// Does this for the images that a document names.
    pub async fn handle(self, master: &MasterClient, document: &Value) -> anyhow::Result<()> {
        name_all(master, &self.upload(master, document).await?).await
    }

    /// Like [`Self::handle`], but leaves it to a release to give the uploaded images their names.
    pub async fn upload(self, master: &MasterClient, document: &Value) -> anyhow::Result<Vec<ReleasedImage>> {
        let mut uploaded = Vec::new();
        let parts = parts_of(document).into_iter();
        let used = parts.filter_map(|part| Some((part.image(document)?, part.owner)));
        let used: BTreeSet<(&str, GroupId)> = used.filter(|(name, _)| is_pushable(name)).collect();
        if used.is_empty() {
            return Ok(uploaded);
        }
        let mut names: Vec<&str> = used.iter().map(|(name, _)| *name).collect();
        names.dedup();
        let inspecting = local_docker::inspect(&names);
        let local = match self {
            Self::Suggest => match tokio::time::timeout(SUGGESTION_TIMEOUT, inspecting).await {
                Ok(Ok(local)) => local,
                _ => return Ok(uploaded),
            },
            Self::Plan | Self::Push => inspecting.await.context("--push finds no image to push")?,
        };
        // The requests that follow report any error.
        let list = master.get::<ImageList>(PATH).await;
        let has_store = list.is_ok();
        let ImageList { images: pushed, agent_platforms } = list.unwrap_or_default();
        if self != Self::Suggest {
            for name in names {
                let Some(image) = local.iter().find(|image| image.has_name(name)) else { continue };
                match check_architecture(name, image, &agent_platforms) {
                    // A plan builds nothing, so the image may yet be replaced.
                    Err(error) if self == Self::Plan => terminal::print_error(&format!("warning: {error}")),
                    checked => checked?,
                }
            }
        }
        let mut handled = BTreeSet::new();
        for (name, owner) in &used {
            let Some(image) = local.iter().find(|image| image.has_name(name)) else { continue };
            let current = current_image(&pushed, name, owner);
            let group = push_group(owner, current);
            let is_there = current.is_some_and(|it| is_same(it, image) && it.copies > 0);
            if is_there || !handled.insert((pushed_name(name), (self == Self::Push).then(|| group.clone()))) {
                continue;
            }
            let note = match self {
                Self::Push => {
                    let same = uploaded
                        .iter()
                        .find(|it: &&ReleasedImage| it.image_id == image.id() && it.group == group.as_str());
                    let released = match same {
                        Some(same) => ReleasedImage { name: (*name).to_owned(), ..same.clone() },
                        None => upload(master, image, name, &group).await?,
                    };
                    uploaded.push(released);
                    continue;
                }
                Self::Plan => {
                    format!("{name} would be pushed; the plan does not show the change that this causes")
                }
                Self::Suggest if current.is_some() => {
                    format!("the cluster does not have the local build of {name}: add --push to use it")
                }
                Self::Suggest
                    if has_store && !image.is_in_registry(name) && has_other_machines(master).await =>
                {
                    format!(
                        "{name} seems to exist only in the local Docker: add --push to send it to the cluster"
                    )
                }
                Self::Suggest => continue,
            };
            terminal::print_error(&format!("note: {note}"));
        }
        Ok(uploaded)
    }
}

pub fn is_same(pushed: &PushedImageInfo, local: &LocalImage) -> bool {
    pushed.image_id == local.id() || pushed.content_id.is_some() && pushed.content_id == local.content_id()
}

pub(crate) fn check_architecture(
    name: &str,
    image: &LocalImage,
    agents: &[AgentPlatform],
) -> anyhow::Result<()> {
    if let Some(warning) = platforms::check(name, &image.architectures(), agents)? {
        terminal::print_error(&format!("warning: {warning}"));
    }
    Ok(())
}

/// Returns the CPU architecture for which images are built, if all agents have the same.
pub(crate) async fn architecture_of_agents(master: &MasterClient) -> Option<String> {
    let list = master.get::<ImageList>(PATH).await.ok()?;
    platforms::common_architecture(&list.agent_platforms).map(str::to_owned)
}

/// Returns the pushed image that a name stands for in the app or job at `owner`.
pub(crate) fn current_image<'p>(
    pushed: &'p [PushedImageInfo],
    name: &str,
    owner: &GroupId,
) -> Option<&'p PushedImageInfo> {
    let name = pushed_name(name);
    let is_around = |group: &str| GroupId::parse(group).is_ok_and(|group| group.contains(owner.as_str()));
    pushed.iter().filter(|it| it.name == name && is_around(&it.group)).max_by_key(|it| it.group.len())
}

/// Returns the group to which `--push` sends an image: the top-level one, so that other teams keep theirs, or one further in whose
/// image would hide it.
fn push_group(owner: &GroupId, current: Option<&PushedImageInfo>) -> GroupId {
    let current = current.and_then(|it| GroupId::parse(&it.group).ok()).filter(|group| !group.is_root());
    let top_level = || std::iter::successors(owner.parent(), GroupId::parent).find(GroupId::is_top_level);
    current.or_else(top_level).unwrap_or_else(GroupId::root)
}

/// Whether an agent may use another Docker than this machine's.
async fn has_other_machines(master: &MasterClient) -> bool {
    let own = rustix::system::uname();
    let is_own = |name: &str| name == "localhost" || name == own.nodename().to_string_lossy();
    let list = master.get::<AgentList>("/v2/agents?limit=2").await;
    list.is_ok_and(|list| list.agents.iter().any(|agent| !is_own(&agent.hostname)))
}

pub async fn upload(
    master: &MasterClient,
    image: &LocalImage,
    name: &str,
    group: &GroupId,
) -> anyhow::Result<ReleasedImage> {
    terminal::print_error(&format!("reading {name} from Docker"));
    let archive = image.save(architecture_of_agents(master).await.as_deref()).await?;
    let stored = super::upload(master, group, Arc::new(archive), name).await?;
    Ok(ReleasedImage {
        name: name.to_owned(),
        group: stored.group,
        tree: stored.id,
        image_id: image.id().to_owned(),
        content_id: image.content_id(),
    })
}

/// Gives uploaded images their names, outside of any release.
pub(crate) async fn name_all(master: &MasterClient, images: &[ReleasedImage]) -> anyhow::Result<()> {
    for ReleasedImage { name, group, tree, image_id, content_id } in images {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("group", group), ("tree", tree), ("imageId", image_id)])
            .extend_pairs(content_id.iter().map(|id| ("contentId", id)))
            .finish();
        master.execute(Method::PUT, &format!("{PATH}/{name}?{query}"), None).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_goes_to_the_top_level_group_unless_a_closer_one_has_the_name() {
        let image = |group: &str| PushedImageInfo {
            name: "web:latest".into(),
            group: group.into(),
            ..Default::default()
        };
        let pushed = ["/", "/shop/eu", "/blog"].map(image);
        for (owner, expected) in [("/web", "/"), ("/shop/us/web", "/shop"), ("/shop/eu/web", "/shop/eu")] {
            let owner = GroupId::parse(owner).unwrap();
            assert_eq!(push_group(&owner, current_image(&pushed, "web", &owner)).as_str(), expected);
        }
    }
}
