//! `clusterctl maintenance` and `error-page`: what visitors see instead of an app.

use anyhow::ensure;
use api::RouteList;
use client::{MasterClient, Method};

use super::page_lines;
use crate::args::Output;
use crate::args::pages::{MaintenanceMode, PageVerb};
use crate::host::text_file;
use crate::lookups::cluster;
use crate::lookups::ids::url_segment;
use crate::lookups::routes::route_lines;
use crate::output::listing::Listing;

/// Runs a verb, and shows the routes that it concerns.
pub async fn run(master: &MasterClient, output: Output, verb: PageVerb) -> anyhow::Result<()> {
    let (PageVerb::Maintenance { app, .. } | PageVerb::ErrorPage { app, .. }) = &verb;
    let id = url_segment(app);
    cluster::require_0_5(master, "maintenance and error pages").await?;
    match verb {
        PageVerb::Maintenance { mode: MaintenanceMode::On, allow, page, .. } => {
            let html = page.map(text_file::read).transpose()?.unwrap_or_default();
            master
                .put_bytes(
                    &format!("/v1/maintenance?id={id}&allow={}", url_segment(&allow.join(","))),
                    html.into(),
                )
                .await?;
        }
        PageVerb::Maintenance { allow, page, .. } => {
            ensure!(allow.is_empty() && page.is_none(), "--allow and --page are only for `on`");
            master.execute(Method::DELETE, &format!("/v1/maintenance?id={id}"), None).await?;
        }
        PageVerb::ErrorPage { file: Some(file), .. } => {
            master.put_bytes(&format!("/v1/error-pages?id={id}"), text_file::read(file)?.into()).await?;
        }
        PageVerb::ErrorPage { .. } => {
            master.execute(Method::DELETE, &format!("/v1/error-pages?id={id}"), None).await?
        }
    }
    let lines = |list: RouteList| [route_lines(&list.routes, master.now()), page_lines(&list)].concat();
    Listing::of(output, master.get(&format!("/v1/routes?id={id}")).await?, lines)?.print()
}
