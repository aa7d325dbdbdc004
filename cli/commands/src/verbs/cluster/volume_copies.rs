//! The part of `clusterctl volumes` that lists the copies that are set aside, finds one, and deletes several.

use std::path::Path;

use anyhow::{bail, ensure};
use api::{VolumeCopyInfo, VolumeCopyList};
use client::{MasterClient, Method};
use serde_json::Value;
use system::clock::now;
use transfer::TransferBody;

use crate::args::{Output, RED, YELLOW};
use crate::lookups::ids::url_segment;
use crate::output::listing::take_field;
use crate::output::question::confirm;
use crate::output::table::{age, paint, print_json, table, time_until};
use crate::output::terminal;

const PATH: &str = "/v1/volume-copies";

/// Returns the copies as the master sent them.
pub(super) async fn all(master: &MasterClient) -> anyhow::Result<Value> {
    Ok(take_field(master.get(PATH).await?, "copies"))
}

/// Returns the copy with this id, if there is one. An app may have the same name.
pub(super) async fn find(master: &MasterClient, id: &str) -> anyhow::Result<Option<VolumeCopyInfo>> {
    if !id.starts_with("copy-") {
        return Ok(None);
    }
    let list: Option<VolumeCopyList> = master.get_optional(PATH).await?;
    Ok(list.into_iter().flat_map(|list| list.copies).find(|copy| copy.id == id))
}

/// Deletes the copies of all that is at or below a path, unless one of them is the way back to data that is unavailable.
pub(super) async fn remove_all(master: &MasterClient, output: Output, name: &str) -> anyhow::Result<()> {
    let path = Path::new("/").join(name);
    let VolumeCopyList { mut copies } = master.get(PATH).await?;
    copies.retain(|copy| !name.is_empty() && Path::new("/").join(&copy.owner).starts_with(&path));
    ensure!(!copies.is_empty(), "no copy of {name} is set aside; `clusterctl volumes` lists those that are");
    if let Some(VolumeCopyInfo { id, owner, .. }) = copies.iter().find(|copy| copy.offered) {
        bail!(
            "nothing was deleted: the data of {owner} is unavailable, and `clusterctl volumes use {id}` brings it back"
        );
    }
    let question = format!(
        "Delete {} copies of {name}, which may have writes that exist nowhere else? [y/N]",
        copies.len()
    );
    ensure!(confirm(&question).await?, "nothing was deleted");
    for copy in &copies {
        master.transfer_json::<Value>(Method::DELETE, &path_of(&copy.id), TransferBody::default).await?;
        if output == Output::Table {
            terminal::print(&format!("{}, a copy of {} on {}, is deleted", copy.id, copy.owner, copy.host));
        }
    }
    if output == Output::Json { print_json(&serde_json::to_value(copies)?) } else { Ok(()) }
}

pub(super) fn path_of(id: &str) -> String {
    format!("{PATH}/{}", url_segment(id))
}

pub(super) fn lines(copies: Vec<VolumeCopyInfo>) -> Vec<String> {
    let mut rows = table(&["SET ASIDE", "OF", "HOST", "MIB USED", "LAST WRITE", "STATE"]);
    for copy in &copies {
        let state = match copy.expires_at {
            Some(_) => format!("{}, deleted {}", &*copy.state, time_until(copy.expires_at, now())),
            None => paint(YELLOW, &copy.state),
        };
        rows.add_row([
            copy.id.clone(),
            copy.owner.clone(),
            copy.host.clone(),
            copy.used_bytes.div_ceil(1 << 20).to_string(),
            format!("{} ago", age(copy.written_at, now())),
            state,
        ]);
        if !copy.paths.is_empty() {
            rows.add_note(&format!("a task's changes to {}", copy.paths.join(", ")));
        }
        if copy.offered {
            rows.add_note(&paint(
                RED,
                &format!("the newest copy of data that is unavailable: `clusterctl volumes use {}`", copy.id),
            ));
        }
    }
    let mut lines = rows.lines(&[3], "no copies are set aside");
    if copies.iter().any(|copy| copy.state == "kept" || copy.expires_at.is_none()) {
        lines.push(
            "to use, download or delete one: clusterctl volumes use COPY | backup COPY FILE | remove COPY; to delete all: remove NAME --copies"
                .to_owned(),
        );
    }
    lines
}
