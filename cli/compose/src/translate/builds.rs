//! The image of a service, and the arguments with which the local Docker builds it.

use std::path::Path;

use super::draft::AppDraft;
use super::options::ulimits;
use super::setting::{KeyReview, Setting};
use super::{Translation, Untranslatable};
use crate::project::Project;

/// Keys of `build` whose values are those of an option.
const OPTIONS: &[(&str, &str)] = &[
    ("args", "build-arg"),
    ("cache_from", "cache-from"),
    ("cache_to", "cache-to"),
    ("entitlements", "allow"),
    ("isolation", "isolation"),
    ("labels", "label"),
    ("network", "network"),
    ("no_cache", "no-cache"),
    ("provenance", "provenance"),
    ("pull", "pull"),
    ("sbom", "sbom"),
    ("shm_size", "shm-size"),
    ("ssh", "ssh"),
    ("tags", "tag"),
    ("target", "target"),
];

/// An image that the local Docker builds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageBuild {
    /// Its name.
    pub image: String,
    /// The arguments of `docker build`.
    pub args: Vec<String>,
    /// The Dockerfile, if it is to be read from standard input.
    pub dockerfile: Option<String>,
    /// Whether it is built even if it exists.
    pub is_always_built: bool,
}

/// Translates only the images and the placement of these services, or of all, so that no other key keeps them from being built or
/// pulled.
pub fn images_of(project: &Project, services: &[String]) -> Result<Translation, Untranslatable> {
    let review = KeyReview::new(project);
    let config = super::with_extensions(project);
    let root = review.root(&config);
    let mut found = Translation::default();
    for mut draft in super::begin_drafts(project, &root) {
        if services.is_empty() || services.contains(&draft.name) {
            read(project, &root, &mut draft, &mut found);
            super::placement::read(&mut draft);
            found.apps.insert(draft.name, draft.app);
        }
    }
    order(&mut found.builds);
    found.warnings = review.finish().map_err(Untranslatable)?;
    Ok(found)
}

pub(super) fn read(project: &Project, root: &Setting<'_>, draft: &mut AppDraft<'_>, found: &mut Translation) {
    let service = draft.service.clone();
    let (image, is_built) = (image_of(project, root, &draft.name), service.get("build").is_set());
    draft.app.container.docker.image = image.clone();
    let policy = service.get("pull_policy").text().unwrap_or_default();
    if is_built || policy == "never" {
        found.local_images.insert(image.clone());
    } else if !["", "missing", "if_not_present", "build"].contains(&policy.as_str()) {
        draft.app.container.docker.force_pull_image = true;
    }
    if !is_built {
        return service.get("platform").ignore("each machine pulls the image for its own architecture");
    }
    let build = read_build(project, root, &service, image, policy == "build");
    match found.builds.iter().find(|other| other.image == build.image) {
        None => found.builds.push(build),
        Some(other) if *other == build => {}
        Some(_) => {
            service.get("build").ignore("an earlier service builds the image of this name differently")
        }
    }
}

fn image_of(project: &Project, root: &Setting<'_>, service: &str) -> String {
    let named = root.get("services").get(service).get("image").text();
    named.unwrap_or_else(|| format!("{}-{service}", project.name).to_lowercase())
}

fn read_build(
    project: &Project,
    root: &Setting<'_>,
    service: &Setting<'_>,
    image: String,
    is_always_built: bool,
) -> ImageBuild {
    let build = service.get("build");
    let mut args = vec![format!("--tag={image}")];
    let mut add = |option: &str, value: &str| args.push(format!("--{option}={value}"));
    let context = build.get("context").text().unwrap_or_else(|| project.directory.display().to_string());
    let dockerfile = build.get("dockerfile_inline").text();
    match (&dockerfile, build.get("dockerfile").text()) {
        (Some(_), _) => add("file", "-"),
        // Any other context is a URL, in which Docker looks for the file itself.
        (_, Some(file)) if context.starts_with('/') => {
            add("file", &Path::new(&context).join(file).to_string_lossy());
        }
        (_, Some(file)) => add("file", &file),
        _ => {}
    }
    for (key, option) in OPTIONS {
        build.get(key).pairs().iter().for_each(|value| add(option, value));
    }
    build.get("extra_hosts").texts().iter().for_each(|host| add("add-host", &host.replacen('=', ":", 1)));
    ulimits(&build.get("ulimits")).iter().for_each(|limit| add("ulimit", limit));
    for (name, source) in build.get("additional_contexts").entries() {
        let source = source.text().unwrap_or_default();
        let image = source.strip_prefix("service:").map(|other| image_of(project, root, other));
        let source = image.map_or(source, |image| format!("docker-image://{image}"));
        add("build-context", &format!("{name}={source}"));
    }
    for secret in build.get("secrets").items() {
        let name = secret.get("source").text().unwrap_or_default();
        let declared = root.get("secrets").get(&name);
        let id = secret.get("target").text().unwrap_or(name);
        match (declared.get("file").text(), declared.get("environment").text()) {
            (Some(file), _) => add("secret", &format!("id={id},src={file}")),
            (_, Some(variable)) => add("secret", &format!("id={id},env={variable}")),
            _ => secret.refuse("a secret of a build needs `file` or `environment`"),
        }
    }
    let platforms =
        service.get("platform").text().map_or_else(|| build.get("platforms").texts(), |it| vec![it]);
    build.get("platforms").accept();
    match &platforms[..] {
        [] => {}
        [platform] => add("platform", platform),
        _ => build.get("platforms").ignore("the image is built for one architecture: that of the agents"),
    }
    args.extend(["--".to_owned(), context]);
    ImageBuild { image, args, dockerfile, is_always_built }
}

/// Puts each build after those whose images its arguments name.
pub(super) fn order(builds: &mut [ImageBuild]) {
    let needs = |build: &ImageBuild, other: &ImageBuild| {
        let names =
            |arg: &String| arg.strip_suffix(&other.image).is_some_and(|rest| rest.ends_with(['=', '/']));
        build.image != other.image && build.args.iter().filter(|arg| arg.starts_with("--build-")).any(names)
    };
    for first in 0..builds.len() {
        let rest = &mut builds[first..];
        let ready = rest.iter().position(|build| !rest.iter().any(|other| needs(build, other)));
        rest[..=ready.unwrap_or(0)].rotate_right(1);
    }
}
