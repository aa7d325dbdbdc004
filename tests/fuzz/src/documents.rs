//! Fuzz targets for what users write: app documents, updates of them, jobs, label selectors, and names of registries.

use std::sync::{Arc, LazyLock};

use base::ids::RunId;
use base::time::Timestamp;
use serde_json::{Value, json};
use spec::app::{self, App, AppUpdate, StoredApp};
use spec::job::Job;
use spec::validation::features::{FEATURE_NAMES, Features};
use state::State;

use crate::cluster::{self, EXAMPLE_APPS};

static FEATURES: LazyLock<Features> =
    LazyLock::new(|| Features { enabled: FEATURE_NAMES.map(str::to_owned).into(), ..Features::default() });

/// Returns the JSON values that the input contains one after another.
pub(crate) fn values(input: &[u8]) -> impl Iterator<Item = Value> {
    serde_json::Deserializer::from_slice(input).into_iter().map_while(Result::ok)
}

/// Creates an app from the first document and updates it with the others. Each definition must survive being
/// written and read, in JSON and in the stored format.
pub(crate) fn app(input: &[u8]) {
    let mut documents = values(input);
    let Some(Ok(mut app)) = documents.next().map(|document| app::create(&document, &*FEATURES)) else {
        return;
    };
    same_in_every_form(&app);
    for document in documents {
        if let Ok(AppUpdate::Define(next)) = app::update(&app, &document, &*FEATURES) {
            same_in_every_form(&next);
            app = *next;
        }
    }
}

fn same_in_every_form(app: &App) {
    let document = serde_json::to_value(app).expect("an app is written");
    let read: App = serde_json::from_value(document).expect("what was written is read");
    assert_eq!(*app, read, "as JSON");
    let bytes = postcard::to_stdvec(&StoredApp(Arc::new(app.clone()))).expect("an app is stored");
    let StoredApp(read) = postcard::from_bytes(&bytes).expect("what was stored is read");
    assert_eq!(*app, *read, "as stored");
}

/// Creates a job. It must survive being written and read, in JSON and in the stored format, and its schedule must
/// be due only after the given time.
pub(crate) fn job(input: &[u8]) {
    let Some(Ok(job)) = values(input).next().map(|document| spec::job::create(&document)) else { return };
    let read: Job =
        serde_json::to_value(&job).and_then(serde_json::from_value).expect("what was written is read");
    assert_eq!(job, read, "as JSON");
    let bytes = postcard::to_stdvec(&job).expect("a job is stored");
    assert_eq!(postcard::from_bytes(&bytes).as_ref(), Ok(&job), "as stored");
    let now = Timestamp::from_millis(1_577_836_800_000);
    for schedule in &job.schedules {
        let (next, tomorrow) = (schedule.next_run(now), now.plus_seconds(86_400));
        assert!(next.is_none_or(|next| next > now), "{schedule:?}");
        let is_due = next.is_some_and(|next| next <= tomorrow);
        assert_eq!(schedule.latest_run(now, tomorrow).is_some(), is_due, "{schedule:?}");
    }
    job.definition(&RunId::lowest(job.id.clone()));
}

/// Returns the documents that were collected from Metronome.
pub(crate) fn jobs() -> Vec<Vec<u8>> {
    let cases: Value =
        serde_json::from_str(include_str!("../../conformance/metronome-cases.json")).expect("JSON");
    let documents = cases["documents"].as_array().into_iter().flatten().map(|case| case["body"].to_string());
    let schedules = cases["cron"].as_array().into_iter().flatten().map(|case| {
        let schedule = json!({"id": "s", "cron": case["cron"], "timezone": case["timezone"]});
        let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
        json!({"id": "a", "run": run, "schedules": [schedule]}).to_string()
    });
    documents.chain(schedules).map(String::into_bytes).collect()
}

/// Returns the documents of the conformance tests, valid and invalid, of the kind `app` or `group`.
pub(crate) fn conformance_documents(kind: &str) -> Vec<Vec<u8>> {
    let lines = include_str!("../../conformance/documents.jsonl").lines();
    let cases = lines.map(|line| serde_json::from_str::<Value>(line).expect("a case"));
    cases.filter(|case| case["kind"] == kind).map(|case| case["document"].to_string().into()).collect()
}

/// Returns apps, and some with an update.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let mut all = conformance_documents("app");
    all.extend(
        EXAMPLE_APPS.map(|document| {
            [document, r#"{"instances": 2, "cmd": "run", "env": {"C": "d"}}"#].concat().into()
        }),
    );
    all
}

/// Deploys each document on a small cluster and runs the control loop.
pub(crate) fn deploy(input: &[u8]) {
    static EMPTY: LazyLock<State> = LazyLock::new(cluster::empty);
    let mut state = EMPTY.clone();
    for document in values(input).take(8) {
        // The number of instances on an agent is bounded elsewhere, by numbers that would make every run
        // slow.
        if let Ok(app) = app::create(&document, &*FEATURES)
            && app.instances <= 100
        {
            cluster::deploy(&mut state, app);
        }
    }
    cluster::run(&mut state);
}

pub(crate) fn deployments() -> Vec<Vec<u8>> {
    let changed = EXAMPLE_APPS.map(|document| document.replace("cmd", "cmd\": \"z\", \"x"));
    EXAMPLE_APPS
        .iter()
        .map(|document| document.as_bytes().to_vec())
        .chain([EXAMPLE_APPS.concat().into(), changed.concat().into()])
        .collect()
}

/// Parses the name of a registry, which must come back from the name of its login's secret.
pub(crate) fn registry(input: &[u8]) {
    use spec::task::registry::{login_secret, parse_registry, registry_of_secret};

    let Some(registry) = std::str::from_utf8(input).ok().and_then(parse_registry) else { return };
    assert_eq!(parse_registry(&registry).as_ref(), Some(&registry));
    assert_eq!(registry_of_secret(&login_secret(&base::ids::GroupId::root(), &registry)), Some(registry));
}

pub(crate) fn registries() -> Vec<Vec<u8>> {
    ["ghcr.io", "https://index.docker.io/v1/", "Registry.example.com:5000/"]
        .map(|text| text.as_bytes().to_vec())
        .into()
}

/// Parses a label selector and matches it against labels.
pub(crate) fn selector(input: &[u8]) {
    if let Ok(text) = std::str::from_utf8(input) {
        scheduler::fuzzing::label_selector(text);
    }
}

pub(crate) fn selectors() -> Vec<Vec<u8>> {
    let selectors = [
        "",
        "tier",
        "tier==web",
        "tier != db,a",
        "tier in (web, db), env notin (x)",
        r"ti\er==w\ b",
        "a in ()",
    ];
    selectors.map(|text| text.as_bytes().to_vec()).into()
}
