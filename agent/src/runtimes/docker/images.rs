//! Pulls images: one pull for all tasks that wait for the same image, with time limits and progress messages.
//! Deletes pulled images that no task uses when the disk is short of space. Also parses image references as
//! far as pulling needs it.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::backoff::Backoff;
use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use bollard::query_parameters::{CreateImageOptionsBuilder, RemoveImageOptions};
use parking_lot::Mutex;
use spec::task::image_pull::{PullFailure, names_failed_lookup, progress_text, retry_text};
pub(super) use spec::task::registry::named_registry as registry;
use system::clock;
use system::disk_space::DiskSpace;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::answers::ListedImage;
use super::credentials::{PullAttempt, PullLogin};
use super::pull_progress::{self, LastDownload};
use super::pulled_images::{PulledImage, PulledImages};
use super::transport::ApiVersion;
use super::{errors, image_store};
use crate::task::{ProgressFn, RuntimeError};

/// First pause before a failed pull is repeated; doubles each time.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(2);
/// Time after the first failure in which a pull is repeated. Together with slow attempts it has to stay below the time in which a
/// task must run (`--task-launch-timeout`).
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The image pulls of one Engine.
#[derive(Debug)]
pub(super) struct Images {
    api: bollard::Docker,
    engine: ApiVersion,
    config: Option<PathBuf>,
    /// By image and login: a login may be wrong, and tasks with another login must not fail because of it.
    pulls: Mutex<HashMap<(String, LoginHash), Weak<Pull>>>,
    pulled: Arc<PulledImages>,
    last_download: LastDownload,
}

/// Distinguishes logins without keeping them; `None` is one that all apps have.
type LoginHash = Option<String>;

fn login_hash(login: Option<&PullLogin>) -> LoginHash {
    login?.holders.clone()
}

/// A pull in progress. It is cancelled when the last task that waits for it is gone, and with it the last receiver.
#[derive(Debug)]
struct Pull {
    state: watch::Receiver<PullState>,
}

#[derive(Clone, Debug)]
enum PullState {
    Working(String),
    Done(Result<(), RuntimeError>),
}

/// Adds the name of the image to the error of a pull, which Docker's message often omits.
fn pull_error(image: &str, error: RuntimeError) -> RuntimeError {
    let reason = error.to_string();
    let failed = RuntimeError::Pull { image: image.to_owned(), failure: PullFailure::of(&reason), reason };
    match error {
        RuntimeError::Unavailable(_) => RuntimeError::Unavailable(failed.to_string()),
        _ => failed,
    }
}

impl Images {
    /// Creates the image store. `config` is the directory of Docker's client configuration.
    pub(super) fn new(api: bollard::Docker, engine: ApiVersion, config: Option<PathBuf>) -> Self {
        let (pulls, pulled) = (Mutex::new(HashMap::new()), Arc::default());
        Self { api, engine, config, pulls, pulled, last_download: LastDownload::default() }
    }

    /// Inspects an image on this machine, see [`image_store::inspect`].
    pub(super) async fn inspect(&self, image: &str) -> Result<ImageInspect, bollard::errors::Error> {
        image_store::inspect(&self.engine, image).await
    }

    /// Remembers in `file` which images the agent has pulled.
    pub(super) fn record_in(&mut self, file: &Path) {
        self.pulled = Arc::new(PulledImages::open(file));
    }

    /// Whether the agent has pulled the image with this id.
    pub(super) fn has_pulled(&self, id: &str) -> bool {
        self.pulled.contains(id)
    }

    /// Whether there is an image on this machine that not all apps may use.
    pub(super) fn has_private(&self) -> bool {
        self.pulled.has_private()
    }

    /// Whether an app with this login has to pull an image that is on this machine, because only other apps have shown that
    /// they may use the image.
    pub(super) fn is_withheld(&self, id: Option<&str>, image: &str, login: Option<&PullLogin>) -> bool {
        id.is_some_and(|id| self.pulled.is_withheld(id, image, login_hash(login).as_deref()))
    }

    /// Records that a task uses an image, or has used it until now.
    pub(super) fn on_used(&self, image: &str) {
        self.pulled.on_used(&with_tag(image), clock::now());
    }

    /// Records an image that the agent has loaded from the cluster's store, so that it is deleted like a pulled one.
    pub(super) fn on_loaded(&self, name: &str, id: String) {
        self.pulled.on_pulled(name, id, None, clock::now());
    }

    /// Deletes one image that the agent has pulled and no task uses, if less than the share `headroom` of the
    /// disk is free that holds `dir`, in which the Engine keeps images.
    pub(super) async fn delete_unused(
        &self,
        dir: PathBuf,
        headroom: f64,
    ) -> Result<(), bollard::errors::Error> {
        let space = system::tasks::spawn_blocking(move || DiskSpace::of(&dir)).await;
        // An Engine in a virtual machine has its directory there.
        let Ok(Ok(space)) = space else { return Ok(()) };
        match self.pulled.unused(clock::now(), space.pressure(headroom, false)) {
            Some((id, image)) => self.delete(&id, &image).await,
            None => Ok(()),
        }
    }

    /// Deletes an image, unless a container uses it or it has got other names, for example by `docker tag`.
    async fn delete(&self, id: &str, image: &PulledImage) -> Result<(), bollard::errors::Error> {
        let names: Vec<&str> = match image.names.is_empty() {
            true => vec![id],
            false => image.names.iter().map(String::as_str).collect(),
        };
        for name in names {
            let found = match self.inspect(name).await {
                Err(error) if errors::is_status(&error, 404) => continue,
                found => found?,
            };
            if found.id.as_deref() != Some(id)
                || found.repo_tags.unwrap_or_default().len() > image.names.len()
            {
                continue;
            }
            match self.api.remove_image(name, None::<RemoveImageOptions>, None).await {
                Err(error) if errors::is_status(&error, 409) => {
                    self.pulled.on_id_used(id, clock::now());
                    return Ok(());
                }
                deleted => drop(deleted?),
            }
            tracing::info!(image = name, "the disk is short of space: deleted an image that no task uses");
        }
        // An image with a further name, which the agent does not know, stays, and so does the list of logins that may use it.
        let is_gone = matches!(self.inspect(id).await, Err(error) if errors::is_status(&error, 404));
        if is_gone || !image.is_private() {
            self.pulled.forget(id);
        } else {
            self.pulled.on_id_used(id, clock::now());
        }
        Ok(())
    }

    /// Pulls an image. `login` takes the place of the credentials that the agent has for the registry. A pull that fails for a
    /// reason which may pass by itself is repeated for a minute.
    pub(super) async fn pull(
        &self,
        image: &str,
        login: Option<PullLogin>,
        progress: &ProgressFn,
    ) -> Result<(), RuntimeError> {
        let image = with_tag(image);
        progress(&progress_text(&image, None));
        with_retries(&image, progress, || self.pull_once(&image, login.clone(), progress)).await
    }

    /// Like [`Self::pull`], for a person who waits. If the registry's name does not resolve, it is probably misspelt, or the machine
    /// is offline, so that is not tried again.
    pub(super) async fn pull_for_person(
        &self,
        image: &str,
        login: Option<PullLogin>,
    ) -> Result<(), RuntimeError> {
        let progress: ProgressFn = Arc::new(|_: &str| {});
        match self.pull_once(&with_tag(image), login.clone(), &progress).await {
            Err(RuntimeError::Pull { reason, failure, .. })
                if failure.may_pass() && !names_failed_lookup(&reason) =>
            {
                sleep(RETRY_PAUSE_MIN).await;
                self.pull(image, login, &progress).await
            }
            pulled => pulled,
        }
    }

    /// Pulls an image, or joins the pull of the same image that is already in progress.
    pub(super) async fn pull_once(
        &self,
        image: &str,
        login: Option<PullLogin>,
        progress: &ProgressFn,
    ) -> Result<(), RuntimeError> {
        let pull = self.join(image, login);
        let mut state = pull.state.clone();
        while state.changed().await.is_ok() {
            let now = state.borrow_and_update().clone();
            match now {
                PullState::Done(result) => return result,
                PullState::Working(text) => progress(&text),
            }
        }
        Err(RuntimeError::Failed(format!("pulling {image} was cancelled")))
    }

    /// Pulls an image even if it is on this machine (`forcePullImage`).
    ///
    /// If the pull fails, the launch fails with Docker's message, as under Mesos. There is one exception: the
    /// reference names no registry and the image is on this machine. It may have been built here, and then no
    /// registry has it. The local image is used, so that a first app from a tutorial with `forcePullImage`
    /// runs, and the task's message says so.
    pub(super) async fn refresh(
        &self,
        image: &str,
        login: Option<PullLogin>,
        progress: &ProgressFn,
    ) -> Result<(), RuntimeError> {
        let may_use = |id: String| !self.is_withheld(Some(&id), image, login.as_ref());
        if registry(image).is_some() || !id_of(&self.engine, image).await.is_ok_and(may_use) {
            return self.pull(image, login, progress).await;
        }
        let tagged = with_tag(image);
        progress(&progress_text(&tagged, None));
        let Err(error) = self.pull_once(&tagged, login, progress).await else {
            return Ok(());
        };
        tracing::warn!(image, %error, "pulling the image failed; the local image is used");
        progress(&format!("using the local image: {error}"));
        Ok(())
    }

    fn join(&self, image: &str, login: Option<PullLogin>) -> Arc<Pull> {
        let key = (image.to_owned(), login_hash(login.as_ref()));
        let mut running = self.pulls.lock();
        running.retain(|_, pull| pull.strong_count() > 0);
        let present = running.get(&key).and_then(Weak::upgrade);
        match present.filter(|pull| matches!(*pull.state.borrow(), PullState::Working(_))) {
            Some(pull) => pull,
            None => {
                let pull = Arc::new(self.begin(image.to_owned(), login));
                running.insert(key, Arc::downgrade(&pull));
                pull
            }
        }
    }

    fn begin(&self, image: String, login: Option<PullLogin>) -> Pull {
        let (report, state) = watch::channel(PullState::Working(progress_text(&image, None)));
        let (api, config, pulled) = (self.api.clone(), self.config.clone(), self.pulled.clone());
        let (engine, last_download) = (self.engine.clone(), self.last_download.clone());
        system::tasks::spawn(async move {
            let source = PullSource { api, engine, pulled, last_download, config };
            let result = source.pull(&image, login, &report).await;
            let result = result.map_err(|error| pull_error(&image, error));
            report.send_replace(PullState::Done(result));
        });
        Pull { state }
    }
}

/// What one pull works with.
struct PullSource {
    api: bollard::Docker,
    engine: ApiVersion,
    pulled: Arc<PulledImages>,
    last_download: LastDownload,
    config: Option<PathBuf>,
}

impl PullSource {
    /// Pulls with each login in turn while the registry refuses them. The error then is that of the first, and names all.
    async fn pull(
        &self,
        image: &str,
        login: Option<PullLogin>,
        report: &watch::Sender<PullState>,
    ) -> Result<(), RuntimeError> {
        let (mut first_error, mut refused) = (None, Vec::new());
        if let Some((attempt, may_go_on)) = login.map(PullAttempt::with_login) {
            match self.attempt(image, &attempt, report).await {
                Err(error) if may_go_on && is_refusal(&error) => first_error = Some(error),
                result => return result,
            }
            refused.extend(attempt.name);
        }
        for attempt in PullAttempt::for_anybody(self.config.as_deref(), registry(image)).await {
            match self.attempt(image, &attempt, report).await {
                Err(error) if is_refusal(&error) => drop(first_error.get_or_insert(error)),
                result => return result,
            }
            refused.extend(attempt.name);
        }

        match first_error {
            Some(error) if refused.is_empty() => Err(error),
            Some(error) => Err(RuntimeError::Failed(format!(
                "{error}; the registry has rejected {}",
                refused.join(" and ")
            ))),
            None => Ok(()),
        }
    }

    async fn attempt(
        &self,
        image: &str,
        attempt: &PullAttempt,
        report: &watch::Sender<PullState>,
    ) -> Result<(), RuntimeError> {
        let Self { api, engine, pulled, last_download, .. } = self;
        let pulling = run(api, attempt.credentials.clone(), image, last_download, report);
        run_and_record(
            pulling,
            api,
            engine,
            attempt.credentials.clone(),
            image,
            attempt.holders.clone(),
            pulled,
        )
        .await
    }
}

fn is_refusal(error: &RuntimeError) -> bool {
    !matches!(error, RuntimeError::Unavailable(_))
        && PullFailure::of(&error.to_string()) == PullFailure::Login
}

/// Repeats a pull that fails for a reason which may pass by itself, with growing pauses. Each attempt reads the logins anew.
async fn with_retries<F>(image: &str, progress: &ProgressFn, pull: impl Fn() -> F) -> Result<(), RuntimeError>
where
    F: Future<Output = Result<(), RuntimeError>>,
{
    let (mut backoff, mut first_failure) = (Backoff::new(RETRY_PAUSE_MIN, RETRY_MAX), None);
    loop {
        let pulled = pull().await;
        let Err(RuntimeError::Pull { reason, failure, .. }) = &pulled else { return pulled };
        let left = RETRY_MAX.saturating_sub(first_failure.get_or_insert_with(Instant::now).elapsed());
        if left.is_zero() || !failure.may_pass() {
            return pulled;
        }

        progress(&retry_text(image, reason));
        sleep(backoff.next_pause().min(left)).await;
    }
}

/// Pulls an image for as long as a task waits for it.
async fn run(
    api: &bollard::Docker,
    credentials: Option<DockerCredentials>,
    image: &str,
    last_download: &LastDownload,
    report: &watch::Sender<PullState>,
) -> Result<(), RuntimeError> {
    let options = CreateImageOptionsBuilder::default().from_image(image).build();
    let events = api.create_image(Some(options), None, credentials);
    let progress = |text| drop(report.send_replace(PullState::Working(text)));
    tokio::select! {
        biased;
        ended = pull_progress::follow(image, events, last_download, progress) => ended,
        () = report.closed() => Err(RuntimeError::Failed("no task waits for it any more".to_owned())),
    }
}

/// Awaits a pull and records who may use the image. `login` is the hash of the app's own login.
async fn run_and_record(
    pulling: impl Future<Output = Result<(), RuntimeError>>,
    api: &bollard::Docker,
    engine: &ApiVersion,
    credentials: Option<DockerCredentials>,
    image: &str,
    login: LoginHash,
    pulled: &PulledImages,
) -> Result<(), RuntimeError> {
    let before = id_of(engine, image).await;
    let is_missing = matches!(&before, Err(error) if errors::is_status(error, 404));
    let before = before.unwrap_or_default();
    // Only the pull itself is cancelled. An image that is complete and not recorded would never be deleted, and all apps could
    // use it.
    pulling.await?;
    let id = id_of(engine, image).await;
    let Ok(id) = id.inspect_err(|error| tracing::warn!(image, %error, "inspecting a pulled image failed"))
    else {
        return Ok(());
    };
    // Docker asks the registry which image a tag means, but takes the manifest of a digest from its own store. Such a pull
    // succeeds without any right to the image.
    if image.contains('@') && pulled.is_withheld(&id, image, login.as_deref()) {
        let answer = api.inspect_registry_image(image, credentials).await.map_err(errors::runtime_error);
        if answer.is_err() && is_missing {
            // The pull has added this name. With it the image would stay when its other names are deleted.
            let _in_use = api.remove_image(image, None::<RemoveImageOptions>, None).await;
        }
        answer?;
    }
    // An image that was on the machine before the agent came is not deleted, and all apps may use it.
    if id != before || pulled.contains(&id) {
        pulled.on_pulled(image, id, login, clock::now());
        if pulled.is_too_long() {
            forget_deleted(engine, pulled).await;
        }
    }
    Ok(())
}

async fn id_of(engine: &ApiVersion, image: &str) -> Result<String, bollard::errors::Error> {
    image_store::inspect(engine, image).await.map(|found| found.id.unwrap_or_default())
}

/// Forgets images that are not on this machine any more.
async fn forget_deleted(engine: &ApiVersion, pulled: &PulledImages) {
    let listed_at = clock::now();
    match engine.get::<Vec<ListedImage>>("/images/json?all=true").await {
        Ok(present) => {
            let present: BTreeSet<String> = present.into_iter().map(|image| image.id).collect();
            pulled.retain(&present, listed_at);
        }
        Err(error) => tracing::debug!(%error, "listing the images failed"),
    }
}

/// Adds the default tag if there is none; otherwise Docker would pull every tag of the repository.
pub(super) fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_image() {
        let refusal = pull_error("shop/web:7", RuntimeError::Failed("manifest unknown".to_owned()));
        assert_eq!(refusal.to_string(), "cannot pull image shop/web:7: manifest unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_pull_that_may_succeed_later_is_repeated() {
        for (reason, expected) in [
            ("dial tcp 10.0.0.1:443: connection refused", vec![0, 2, 6, 14, 30, 60]),
            ("manifest unknown", vec![0]),
        ] {
            let (begun, attempts) = (Instant::now(), Mutex::new(Vec::new()));
            let pull = || {
                attempts.lock().push(begun.elapsed().as_secs());
                std::future::ready(Err(pull_error("web:2", RuntimeError::Failed(reason.to_owned()))))
            };
            let progress: ProgressFn = Arc::new(|_: &str| {});
            assert_eq!(
                with_retries("web:2", &progress, pull).await.unwrap_err().to_string(),
                format!("cannot pull image web:2: {reason}")
            );
            assert_eq!(*attempts.lock(), expected, "{reason}");
        }
    }
}

#[cfg(test)]
mod reference_tests {
    use super::*;

    #[test]
    fn the_registry_is_read_from_the_image_name() {
        for (image, expected) in [
            ("nginx", None),
            ("nginx:1.25", None),
            ("library/nginx", None),
            ("localhost/x", Some("localhost")),
            ("reg:5000/x", Some("reg:5000")),
            ("quay.io/a/b@sha256:00", Some("quay.io")),
        ] {
            assert_eq!(registry(image), expected, "{image}");
        }
    }

    #[test]
    fn an_image_without_a_tag_gets_the_tag_latest() {
        for (image, expected) in [
            ("nginx", "nginx:latest"),
            ("nginx:1", "nginx:1"),
            ("reg:5000/x", "reg:5000/x:latest"),
            ("x@sha256:00", "x@sha256:00"),
        ] {
            assert_eq!(with_tag(image), expected);
        }
    }
}

#[cfg(test)]
mod engine_tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use base::time::Timestamp;
    use serde_json::json;
    use system::disk_space::DiskPressure;
    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::*;
    use crate::runtimes::docker::create::tests::launch;
    use crate::runtimes::docker::{DockerRuntime, fake_engine, transport};

    const ID: &str = "sha256:11";

    /// Starts an Engine in a directory that gets each image from its own store. Its registry wants a login. `has_name`: whether
    /// it has the image by the name that is asked for.
    fn engine(dir: &Path, has_name: bool) -> (PathBuf, Arc<AtomicBool>) {
        let has_name = Arc::new(AtomicBool::new(has_name));
        let shared = has_name.clone();
        let socket = fake_engine::serve(dir, move |request| {
            let is_about = |path: &str| request.lines().next().is_some_and(|line| line.contains(path));
            if is_about("/version") || is_about("/info") {
                (200, r#"{"ApiVersion": "1.41"}"#.to_owned())
            } else if is_about("/distribution/") && request.contains("x-registry-auth") {
                (200, r#"{"Descriptor": {}, "Platforms": []}"#.to_owned())
            } else if is_about("/distribution/") {
                (401, r#"{"message": "authentication required"}"#.to_owned())
            } else if is_about("/images/create") {
                shared.store(true, Ordering::SeqCst);
                (200, String::new())
            } else if is_about("delete ") {
                shared.store(false, Ordering::SeqCst);
                (200, "[]".to_owned())
            } else if shared.load(Ordering::SeqCst) {
                // As the containerd image store may answer.
                (200, format!(r#"{{"Id": "{ID}", "RootFS": {{}}, "GraphDriver": {{"Data": null}}}}"#))
            } else {
                (404, r#"{"message": "no such image"}"#.to_owned())
            }
        });
        (socket, has_name)
    }

    #[tokio::test]
    async fn an_image_that_is_there_for_a_coming_task_counts_as_used() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, _) = engine(dir.path(), true);
        let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
        let pulled = &docker.images.pulled;
        pulled.on_pulled("nginx:latest", ID.to_owned(), None, Timestamp::default());
        let may_be_deleted = || pulled.unused(clock::now(), DiskPressure::Critical).is_some();
        assert!(may_be_deleted());
        let progress: ProgressFn = Arc::new(|_: &str| {});
        docker.fetch_image(&launch(json!({})), &progress).await.unwrap();
        assert!(!may_be_deleted());
    }

    #[tokio::test]
    async fn an_image_with_an_empty_root_fs_is_recorded_and_stays_private() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, _) = engine(dir.path(), false);
        let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
        let login = DockerCredentials { username: Some("ann".to_owned()), ..DockerCredentials::default() };
        let progress: ProgressFn = Arc::new(|_: &str| {});
        docker.images.pull("nginx", Some(PullLogin::of_app(login)), &progress).await.unwrap();
        assert!(docker.images.pulled.contains(ID));
        assert!(matches!(docker.check_login(&launch(json!({}))).await, Err(RuntimeError::NotFetched)));
    }

    #[tokio::test]
    async fn a_forced_pull_that_fails_uses_only_an_image_that_may_have_been_built_here() {
        let dir = tempfile::tempdir().unwrap();
        let socket = fake_engine::serve(dir.path(), |request| {
            if request.contains("/version") {
                (200, r#"{"ApiVersion": "1.41"}"#.to_owned())
            } else if request.contains("/images/create") {
                (404, r#"{"message": "manifest unknown"}"#.to_owned())
            } else {
                (200, format!(r#"{{"Id": "{ID}"}}"#))
            }
        });
        let (api, exec) = transport::connect(&socket).await.unwrap();
        let (images, progress) = (Images::new(api, exec.version, None), Arc::new(|_: &str| {}) as ProgressFn);
        for (image, is_used) in [("web:1", true), ("reg:5000/web:1", false)] {
            assert_eq!(images.refresh(image, None, &progress).await.is_ok(), is_used, "{image}");
        }
    }

    #[tokio::test]
    async fn an_image_is_recorded_if_its_last_task_goes_just_after_the_pull() {
        let (dir, asked) = (tempfile::tempdir().unwrap(), Arc::new(Notify::new()));
        let (has_image, told) = (AtomicBool::new(false), asked.clone());
        let socket = fake_engine::serve(dir.path(), move |request| {
            if request.contains("/version") {
                (200, r#"{"ApiVersion": "1.41"}"#.to_owned())
            } else if request.contains("/images/create") {
                has_image.store(true, Ordering::SeqCst);
                (200, String::new())
            } else if has_image.load(Ordering::SeqCst) {
                told.notify_one();
                (200, format!(r#"{{"Id": "{ID}"}}"#))
            } else {
                (404, r#"{"message": "no such image"}"#.to_owned())
            }
        });
        let (api, exec) = transport::connect(&socket).await.unwrap();
        let (images, progress) = (Images::new(api, exec.version, None), Arc::new(|_: &str| {}) as ProgressFn);
        tokio::select! {
            biased;
            () = asked.notified() => {}
            pulled = images.pull("nginx", None, &progress) => panic!("Docker was not asked for the id: {pulled:?}"),
        }
        let recorded = async {
            while !images.pulled.contains(ID) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), recorded).await.expect("it is not recorded");
    }

    #[tokio::test]
    async fn a_pull_whose_login_is_rejected_is_tried_without_it_and_names_it() {
        let dir = tempfile::tempdir().unwrap();
        let config = json!({"auths": {"reg:5000": {"username": "ann", "password": "expired"}}});
        std::fs::write(dir.path().join("config.json"), config.to_string()).unwrap();
        let socket = fake_engine::serve(dir.path(), |request| {
            let has_login =
                request.lines().any(|line| line.starts_with("x-registry-auth") && line.len() > 80);
            if request.contains("/version") {
                (200, r#"{"ApiVersion": "1.41"}"#.to_owned())
            } else if !request.contains("/images/create") {
                (200, format!(r#"{{"Id": "{ID}"}}"#))
            } else if has_login || request.contains("private") {
                (500, r#"{"message": "unauthorized"}"#.to_owned())
            } else {
                (200, String::new())
            }
        });
        let (api, exec) = transport::connect(&socket).await.unwrap();
        let images = Images::new(api, exec.version, Some(dir.path().to_owned()));
        let progress: ProgressFn = Arc::new(|_: &str| {});

        images.pull("reg:5000/public", None, &progress).await.unwrap();
        let error = images.pull("reg:5000/private", None, &progress).await.unwrap_err().to_string();
        assert!(
            error.ends_with("unauthorized; the registry has rejected the machine's login as ann"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_pull_by_digest_gives_a_private_image_only_to_whom_the_registry_shows_it() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, has_name) = engine(dir.path(), false);
        let (api, exec) = transport::connect(&socket).await.unwrap();
        let images = Images::new(api, exec.version, None);
        let login = |name: &str| {
            let login = DockerCredentials { username: Some(name.to_owned()), ..DockerCredentials::default() };
            Some(PullLogin::of_app(login))
        };
        images.pulled.on_pulled(
            "reg:5000/web:1",
            ID.to_owned(),
            login_hash(login("ann").as_ref()),
            clock::now(),
        );
        let progress: ProgressFn = Arc::new(|_: &str| {});
        let name = "reg:5000/web@sha256:22";
        let pull = |login| images.pull(name, login, &progress);

        let refusal = pull(None).await.unwrap_err().to_string();
        assert!(refusal.ends_with("authentication required"), "{refusal}");
        assert!(images.is_withheld(Some(ID), name, None), "it stays private");
        assert!(!has_name.load(Ordering::SeqCst), "the name that the pull has added is gone");

        pull(login("bob")).await.unwrap();
        assert!(!images.is_withheld(Some(ID), name, login("bob").as_ref()));
        assert!(images.is_withheld(Some(ID), name, None));
    }
}
