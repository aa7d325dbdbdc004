//! `clusterctl deploy`: sends a definition to a master and follows the deployment that it started.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, bail};
use api::{AppOutline, OneApp};
use client::{MasterClient, Method, app_path};
use serde_json::Value;
use spec::app::group;
use system::shell::quote;

use super::apply;
use crate::args::{ChangeArgs, DeployArgs, Output, WaitArgs};
use crate::changing::definition::SourcedDefinition;
use crate::changing::locks::change;
use crate::changing::plan::{self, PlannedChange};
use crate::changing::releases;
use crate::changing::uploads::files::LocalFiles;
use crate::changing::uploads::images::LocalImages;
use crate::changing::wait::{AcceptedChange, wait_for_deployment};
use crate::host::text_file::shown_name;
use crate::lookups::apps::is_deploying;
use crate::lookups::routes::print_urls;
use crate::output::terminal;

/// What to do with a Compose file that comes from standard input, or is among definitions.
const FROM_COMPOSE: &str = "deploy it with `clusterctl compose -f FILE up`";

/// Deploys the documents of all files together, and waits until their apps run.
pub async fn run(master: &MasterClient, output: Output, args: DeployArgs) -> anyhow::Result<ExitCode> {
    let (mut definitions, mut files) = (Vec::new(), LocalFiles::default());
    for file in std::iter::once(&args.file).chain(&args.more) {
        let mut definition = SourcedDefinition::read(file)?;
        check_kind(&definition.json, file)?;
        if args.change.refuses_misspelt() {
            definition.refuse_misspelt()?;
        }
        files.add(&mut definition.json, file).await?;
        definitions.push(definition);
    }
    let locate = |error| if let [only] = &definitions[..] { only.locate(error) } else { error };
    let document = if let [only] = &definitions[..] {
        only.json.clone()
    } else {
        let apps: Vec<_> = definitions.iter().flat_map(SourcedDefinition::parts).collect();
        check_together(&apps)?;
        // Unlike the deployment, this dry run says which document has an error.
        let query = format!("name=deploy&force=true&strict={}&keepInstances=true", args.change.strict);
        let errors = apply::rejections(master, &query, &Vec::from_iter(&apps)).await?;
        if !errors.is_empty() {
            return Ok(apply::reject(&errors));
        }
        apps.into_iter().map(|app| app.json).collect()
    };
    if !args.change.plan {
        if args.change.push {
            try_out(master, &document, args.change.strict).await.map_err(locate)?;
        }
        files.upload(master).await?;
    }
    LocalImages::of(args.change.push, args.change.plan).handle(master, &document).await?;
    let release = releases::query(&args.change.release, Some(args.file.as_ref()));
    let deployed = match group::is_group(&document) {
        true => deploy_group(master, output, args.change, &release, &document).await,
        false => deploy_apps(master, output, args.change, &release, &document).await,
    };
    deployed.map_err(locate)
}

/// Refuses definitions that cannot be one deployment. A group would remove the apps that other files put into it.
fn check_together(apps: &[SourcedDefinition]) -> anyhow::Result<()> {
    let mut places = BTreeMap::new();
    for app in apps {
        let place = app.beginning();
        let id = format!("/{}", id(&app.json).context(place.clone())?.trim_matches('/'));
        if group::is_group(&app.json) {
            bail!(
                "{place}: {id} is a group: deploy it alone, or with the other files of its folder by `clusterctl apply FOLDER`"
            );
        }
        if let Some(other) = places.insert(id.clone(), place.clone()) {
            bail!("{place}: {id} is also defined in {other}");
        }
    }
    Ok(())
}

/// Fails if the masters would reject a document. A push must wait for this, since it changes what the name of an image stands for.
async fn try_out(master: &MasterClient, document: &Value, strict: bool) -> anyhow::Result<()> {
    let query = format!("force=true&strict={strict}&keepInstances=true");
    let (method, path) = match group::is_group(document) {
        true => (Method::PUT, format!("{}?{query}&dryRun=true", group_path(&id(document)?))),
        false => (Method::POST, format!("/v1/plan?{query}&partialUpdate=false")),
    };
    Ok(master.execute(method, &path, Some(document)).await?)
}

/// Returns where the document of a group is sent. An access token may be for this group only. An id without a slash is relative
/// to the group that the document is sent to.
fn group_path(id: &str) -> String {
    format!("/v2/groups{}", if id.starts_with('/') { id } else { "" })
}

/// Whether the document of an app or a pod leaves the number of instances open.
fn omits_instances(document: &Value) -> bool {
    document["instances"].is_null() && document["scaling"]["instances"].is_null()
}

async fn deploy_apps(
    master: &MasterClient,
    output: Output,
    args: ChangeArgs,
    release: &str,
    document: &Value,
) -> anyhow::Result<ExitCode> {
    let ChangeArgs { wait, max_failures, plan: only_plan, strict, .. } = args;
    // With `true`, masters of earlier versions would keep the number of an app also if its document names another one.
    let keeps_instances = omits_instances(document);
    let query =
        format!("force={}&partialUpdate=false&strict={strict}&keepInstances={keeps_instances}", wait.force);
    let (mut path, apps) = match document {
        Value::Array(list) => {
            let apps = list.iter().map(id).collect::<anyhow::Result<Vec<_>>>()?;
            (format!("/v2/apps?{query}"), apps)
        }
        app => {
            let id = id(app)?;
            (format!("{}?{query}", app_path(&id)), vec![id])
        }
    };
    if only_plan {
        let path = format!("/v1/plan?{query}");
        let exit = plan::show(master, output, Method::POST, path, document).await?;
        name_kept_instances(master, output, document, only_plan).await;
        return Ok(exit);
    }
    path.push_str(release);
    let answer = change(master, Method::PUT, &mut path, Some(document)).await?;
    name_kept_instances(master, output, document, only_plan).await;
    let change = AcceptedChange::update(&answer, apps.iter().map(String::as_str));
    wait_and_print_urls(master, output, change, &wait, max_failures).await
}

/// Waits for a deployment, and then prints where the load balancer serves its apps.
pub(crate) async fn wait_and_print_urls(
    master: &MasterClient,
    output: Output,
    change: AcceptedChange,
    wait: &WaitArgs,
    max_failures: u32,
) -> anyhow::Result<ExitCode> {
    let apps = change.apps.clone();
    let exit = wait_for_deployment(master, output, change, wait, max_failures).await?;
    if exit == ExitCode::SUCCESS && output == Output::Table {
        print_urls(master, &apps).await;
    }
    Ok(exit)
}

/// Says how many instances an app keeps because its file names no number, unless it keeps one, as a new app has.
async fn name_kept_instances(master: &MasterClient, output: Output, document: &Value, only_plan: bool) {
    let Some(id) = document["id"].as_str().filter(|_| omits_instances(document)) else { return };
    if output == Output::Json {
        return;
    }
    // The change is accepted, whether or not the masters answer now.
    let Ok(OneApp::<AppOutline> { app }) = master.get(&app_path(id)).await else { return };
    // The change may roll back to the number from before a release that is not over.
    let is_known = !only_plan || !is_deploying(&app);
    let kept = app.definition.instances;
    if kept != 1 && is_known && document["perAgent"] != true && document["autoscale"].is_null() {
        terminal::print_error(&format!("the file does not specify \"instances\", so {id} keeps {kept}"));
    }
}

/// Makes a group what its document says.
async fn deploy_group(
    master: &MasterClient,
    output: Output,
    args: ChangeArgs,
    release: &str,
    document: &Value,
) -> anyhow::Result<ExitCode> {
    let ChangeArgs { wait, max_failures, plan: only_plan, wipe, strict, .. } = args;
    // Without an id the document would be about all groups.
    let id = id(document)?;
    let path = format!("{}?force={}&strict={strict}&keepInstances=true", group_path(&id), wait.force);
    if only_plan {
        return plan::show(master, output, Method::PUT, path + "&dryRun=true", document).await;
    }
    let mut change = PlannedChange::ask(master, path + release, document).await?;
    plan::removal_lines(&change.plan).iter().for_each(|line| terminal::print_error(line));
    change.check_data(wipe)?;
    let accepted = AcceptedChange::of_many(&change.send().await?, id, change.apps(), change.removed_apps());
    wait_and_print_urls(master, output, accepted, &wait, max_failures).await
}

/// Refuses a document that is neither an app, nor a pod, nor a group, nor an array.
pub fn check_kind(document: &Value, file: &str) -> anyhow::Result<()> {
    let name = shown_name(file);
    match document {
        Value::Object(fields) if fields.get("services").is_some_and(Value::is_object) => {
            bail!("{name} is a file of Docker Compose: {FROM_COMPOSE}")
        }
        job if crate::lookups::jobs::is_job(job) => {
            let file = quote(file);
            bail!(
                "{name} is a job: `clusterctl jobs save {file}` stores it with its schedules, and `clusterctl run \
                 {file}` starts it now"
            )
        }
        // The masters would create an empty group.
        Value::Object(fields) if fields.len() == 1 && fields.contains_key("id") => {
            bail!(
                "{name} does not say what to run: an app has a `cmd`, or an image as \
                 `\"container\": {{\"docker\": {{\"image\": ...}}}}`, a pod has `containers`, and a group has `apps`"
            )
        }
        Value::Object(fields) if fields.contains_key("apiVersion") && !fields.contains_key("id") => {
            bail!("{name} is a Kubernetes manifest, not an app, a group or a job")
        }
        Value::Object(fields) if !fields.get("id").is_some_and(Value::is_string) => {
            bail!("{name}: every app and group needs an `id`, a string such as \"/shop/web\"")
        }
        Value::Array(list)
            if list.iter().any(|part| crate::lookups::jobs::is_job(part) || !part["apps"].is_null()) =>
        {
            bail!(
                "{name} has jobs or groups among several definitions: `clusterctl apply FOLDER` takes the folder that it is in"
            )
        }
        Value::Object(_) => Ok(()),
        Value::Array(list) if !list.is_empty() => Ok(()),
        _ => bail!("{name} holds neither an app nor an array of apps, nor a group"),
    }
}

/// Returns the id of an app or a group.
pub fn id(app: &Value) -> anyhow::Result<String> {
    let id = app["id"].as_str().map(str::to_owned);
    id.context("every app and group needs an `id`, a text such as \"/shop/web\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, file: &str) -> anyhow::Result<()> {
        let source = spec::reader::parse(&spec::reader::decode(text.as_bytes())?, file)?;
        check_kind(&SourcedDefinition::new(source, file)?.json, file)
    }

    #[test]
    fn only_apps_pods_and_groups_are_accepted() {
        assert!(parse(r#"{"id":"/a","cmd":"x"}"#, "f").is_ok());
        assert!(parse(r#"[{"id":"/a"}]"#, "f").is_ok());
        assert!(parse("\u{feff}{\"id\":\"/a\",\"cmd\":\"x\"}", "f").is_ok());
        assert!(parse(r#"{"id":"/g","apps":[]}"#, "f").is_ok());
        assert!(parse(r#"{"id":"/p","containers":[{"name":"a"}]}"#, "f").is_ok());
        for wrong in
            ["", "3", "[]", r#"{"id":"/a"}"#, r#"{"containers":[]}"#, r#"{"id":"j","run":{"cmd":"x"}}"#]
        {
            assert!(parse(wrong, "f").is_err(), "{wrong}");
        }
        assert!(id(&serde_json::json!({"id": 3})).is_err());
        let job = parse(r#"{"id":"j","run":{"cmd":"x"}}"#, "f").unwrap_err().to_string();
        assert!(job.contains("clusterctl jobs save f"), "{job}");
        for (text, file) in [
            ("services: {}", "-"),
            ("version: 3\nservices:\n  web: {}\n", "compose.yaml"),
            (r#"{"name": "shop", "services": {"web": {"image": "nginx"}}}"#, "-"),
        ] {
            let compose = format!("{:#}", parse(text, file).unwrap_err());
            assert!(compose.ends_with(FROM_COMPOSE), "{compose}");
        }
    }
}
