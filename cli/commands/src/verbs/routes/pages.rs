//! `clusterctl maintenance` and `error-page`: what visitors see instead of an app.

use api::RouteList;
use client::{MasterClient, Method};

use super::page_lines;
use crate::args::Output;
use crate::args::nouns::{ErrorPagesVerb, MaintenanceVerb};
use crate::host::text_file;
use crate::lookups::ids::url_segment;
use crate::lookups::routes::route_lines;
use crate::output::listing::Listing;

/// Begins or ends the maintenance of an app or a group.
pub async fn maintenance(master: &MasterClient, output: Output, verb: MaintenanceVerb) -> anyhow::Result<()> {
    let (MaintenanceVerb::Enable { app, .. } | MaintenanceVerb::Disable { app }) = &verb;
    let id = url_segment(app);
    match verb {
        MaintenanceVerb::Enable { allow, page, .. } => {
            let html = page.map(text_file::read).transpose()?.unwrap_or_default();
            let path = format!("/v1/maintenance?id={id}&allow={}", url_segment(&allow.join(",")));
            master.put_bytes(&path, html.into()).await?;
        }
        MaintenanceVerb::Disable { .. } => {
            master.execute(Method::DELETE, &format!("/v1/maintenance?id={id}"), None).await?
        }
    }
    show_routes(master, output, &id).await
}

/// Sets or removes the error page of an app or a group.
pub async fn error_pages(master: &MasterClient, output: Output, verb: ErrorPagesVerb) -> anyhow::Result<()> {
    let (ErrorPagesVerb::Set { app, .. } | ErrorPagesVerb::Remove { app }) = &verb;
    let id = url_segment(app);
    let path = format!("/v1/error-pages?id={id}");
    match verb {
        ErrorPagesVerb::Set { file, .. } => master.put_bytes(&path, text_file::read(file)?.into()).await?,
        ErrorPagesVerb::Remove { .. } => master.execute(Method::DELETE, &path, None).await?,
    }
    show_routes(master, output, &id).await
}

async fn show_routes(master: &MasterClient, output: Output, id: &str) -> anyhow::Result<()> {
    let lines = |list: RouteList| [route_lines(&list.routes, master.now()), page_lines(&list)].concat();
    Listing::of(output, master.get(&format!("/v1/routes?id={id}")).await?, lines)?.print()
}
