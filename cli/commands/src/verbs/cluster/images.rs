//! `clusterctl images`: lists, pushes and removes the images that the cluster stores.

use anyhow::ensure;
use api::{ImageList, ReleasedImage};
use base::ids::GroupId;
use client::{MasterClient, Method};
use indicatif::HumanBytes;
use spec::task::image::{is_pushable, pushed_name};

use super::registry_logins;
use crate::args::{ImageArgs, ImagesVerb, Output};
use crate::changing::uploads::images::{PATH, check_architecture, name_all, upload};
use crate::host::local_docker;
use crate::output::listing::Listing;
use crate::output::table::{age, print_done, table};
use crate::output::terminal;

/// Runs a verb of `images`.
pub async fn run(master: &MasterClient, output: Output, verb: ImagesVerb) -> anyhow::Result<()> {
    match verb {
        ImagesVerb::List => list(master, output).await?.print(),
        ImagesVerb::Push(args) => {
            let (name, group) = checked(&args)?;
            let found = local_docker::inspect(&[&args.image]).await?;
            let all = master.get::<ImageList>(PATH).await.unwrap_or_default();
            check_architecture(&name, &found[0], &all.agent_platforms)?;
            let uploaded = [upload(master, &found[0], &name, &group).await?];
            name_all(master, &uploaded).await?;
            let [ReleasedImage { group, .. }] = uploaded;
            let parsed = GroupId::parse(&group)?;
            for other in all
                .images
                .iter()
                .filter(|it| it.name == name && it.group != group && parsed.contains(&it.group))
            {
                terminal::print_error(&format!(
                    "note: {0} keeps its own {name}; --group {0} replaces that",
                    other.group
                ));
            }
            print_done(output, &format!("{name} is pushed for the apps and jobs in {group}"))
        }
        ImagesVerb::Login { place, username, .. } => {
            registry_logins::log_in(master, output, &place, username).await
        }
        ImagesVerb::Logins => registry_logins::list(master, output).await?.print(),
        ImagesVerb::Logout(place) => registry_logins::log_out(master, output, &place).await,
        ImagesVerb::Remove(args) => {
            let (name, group) = checked(&args)?;
            master.execute(Method::DELETE, &format!("{PATH}/{name}?group={group}"), None).await?;
            print_done(output, &format!("{name} is removed"))
        }
    }
}

fn checked(args: &ImageArgs) -> anyhow::Result<(String, GroupId)> {
    let ImageArgs { image, group } = args;
    ensure!(is_pushable(image), "{image} is not a name such as web or shop/web:1.2, without a digest");
    Ok((pushed_name(image), GroupId::parse(group.as_deref().unwrap_or("/"))?))
}

/// Lists the pushed images.
pub async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let (answer, now) = (master.get(PATH).await?, master.now());
    Listing::of(output, answer, |ImageList { images, .. }| {
        let mut rows = table(&["IMAGE", "GROUP", "IMAGE ID", "SIZE", "COPIES", "PUSHED"]);
        for image in images {
            rows.add_row([
                image.name,
                image.group,
                format!("{:.12}", image.image_id.trim_start_matches("sha256:")),
                HumanBytes(image.bytes).to_string(),
                image.copies.to_string(),
                age(image.pushed_at, now),
            ]);
        }
        rows.lines(&[3, 4, 5], "no image was pushed; `clusterctl images push IMAGE` sends one")
    })
}
