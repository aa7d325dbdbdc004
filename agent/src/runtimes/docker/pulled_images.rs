//! Remembers which images the agent has pulled and when tasks last used them, so that unused ones can be
//! deleted when the disk is short of space. Images that were on the machine before are not in it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use base::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use system::disk_space::DiskPressure;
use system::files;

use super::images::registry;

/// Maximum number of images that are remembered. Beyond it, the image that was unused for longest is forgotten, and stays on
/// the disk. Images that not all apps may use are remembered for as long as Docker has them: otherwise all apps could use
/// them.
const IMAGES_MAX: usize = 500;
/// Most logins that are remembered of an image.
const LOGINS_MAX: usize = 100;
/// Time without use after which an image may be deleted, so that an app that restarts need not pull it again.
const UNUSED_MILLIS: u64 = 3_600_000;
/// Time without use after which an image may be deleted while the disk is nearly full. A launch uses its image long
/// before.
const UNUSED_MILLIS_MIN: u64 = 600_000;

/// An image that the agent has pulled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PulledImage {
    /// The names by which it was pulled. Empty when they belong to a newer image.
    pub(super) names: BTreeSet<String>,
    used_at: Timestamp,
    /// The hashes of the logins of apps with which it was pulled, and the registries that gave it without one. Other apps pull
    /// it themselves. `None`: its first pull needed no login of an app, so all may have it.
    #[serde(default)]
    logins: Option<BTreeSet<String>>,
}

impl PulledImage {
    /// Whether not all apps may use it.
    pub(super) fn is_private(&self) -> bool {
        self.logins.is_some()
    }
}

/// The images that the agent has pulled, by id.
#[derive(Debug, Default)]
pub(super) struct PulledImages {
    file: Option<PathBuf>,
    images: Mutex<BTreeMap<String, PulledImage>>,
}

impl PulledImages {
    /// Reads what an earlier run has written to `file`. Without a readable file no image is known.
    pub(super) fn open(file: &Path) -> Self {
        let known = std::fs::read(file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file: Some(file.to_owned()), images: Mutex::new(known.unwrap_or_default()) }
    }

    fn images(&self) -> MutexGuard<'_, BTreeMap<String, PulledImage>> {
        self.images.lock()
    }

    /// Whether the agent has pulled this image.
    pub(super) fn contains(&self, id: &str) -> bool {
        self.images().contains_key(id)
    }

    /// Whether an app may not use the image that is on this machine by this name, because other apps have pulled it with a
    /// login that this app lacks. `login` is the hash of the app's own login.
    pub(super) fn is_withheld(&self, id: &str, name: &str, login: Option<&str>) -> bool {
        let images = self.images();
        let logins = images.get(id).and_then(|image| image.logins.as_ref());
        logins.is_some_and(|logins| {
            !logins.contains(registry_of(name)) && login.is_none_or(|login| !logins.contains(login))
        })
    }

    /// Whether there is an image that not all apps may use.
    pub(super) fn has_private(&self) -> bool {
        self.images().values().any(PulledImage::is_private)
    }

    /// Whether images have to be forgotten that are not on this machine any more.
    pub(super) fn is_too_long(&self) -> bool {
        self.images().len() > IMAGES_MAX
    }

    /// Forgets the images that were missing in a list of those on this machine.
    pub(super) fn retain(&self, present: &BTreeSet<String>, listed_at: Timestamp) {
        let mut images = self.images();
        images.retain(|id, image| present.contains(id) || image.used_at >= listed_at);
        self.save(&images);
    }

    /// Records that the agent has pulled an image by this name, for an app with a login of its own if there is a hash.
    pub(super) fn on_pulled(&self, name: &str, id: String, login: Option<String>, now: Timestamp) {
        let mut images = self.images();
        for image in images.values_mut() {
            image.names.remove(name);
        }
        let is_new = !images.contains_key(&id);
        let image = images.entry(id).or_default();
        image.names.insert(name.to_owned());
        image.used_at = now;
        if is_new && login.is_some() {
            image.logins = Some(BTreeSet::new());
        }
        if let Some(logins) = &mut image.logins {
            if logins.len() == LOGINS_MAX {
                logins.pop_first();
            }
            // Another registry may only claim to have the image, so this says nothing about other names of it.
            logins.insert(login.unwrap_or_else(|| registry_of(name).to_owned()));
        }
        while images.len() > IMAGES_MAX
            && let Some(oldest) = images
                .iter()
                .filter(|(_, image)| !image.is_private())
                .min_by_key(|(_, image)| image.used_at)
                .map(|(id, _)| id.clone())
        {
            images.remove(&oldest);
        }
        self.save(&images);
    }

    /// Records that a task uses the image of this name, or has used it until now.
    pub(super) fn on_used(&self, name: &str, now: Timestamp) {
        let mut images = self.images();
        images.values_mut().filter(|image| image.names.contains(name)).for_each(|image| image.used_at = now);
    }

    /// Records that a container uses the image.
    pub(super) fn on_id_used(&self, id: &str, now: Timestamp) {
        if let Some(image) = self.images().get_mut(id) {
            image.used_at = now;
        }
    }

    /// The image that was unused for longest, if it may be deleted.
    pub(super) fn unused(&self, now: Timestamp, pressure: DiskPressure) -> Option<(String, PulledImage)> {
        let unused_millis = match pressure {
            DiskPressure::None => return None,
            DiskPressure::Low => UNUSED_MILLIS,
            DiskPressure::Critical => UNUSED_MILLIS_MIN,
        };
        let images = self.images();
        let (id, image) = images.iter().min_by_key(|(_, image)| image.used_at)?;
        (now.millis_since(image.used_at) >= unused_millis).then(|| (id.clone(), image.clone()))
    }

    /// Forgets an image that was deleted, or that does not belong to the agent any more.
    pub(super) fn forget(&self, id: &str) {
        let mut images = self.images();
        images.remove(id);
        self.save(&images);
    }

    /// If the file cannot be written, images that are pulled now stay on the machine after a restart.
    fn save(&self, images: &BTreeMap<String, PulledImage>) {
        let Some(file) = &self.file else { return };
        let json = serde_json::to_vec(images).map_err(io::Error::from);
        if let Err(error) = json.and_then(|json| files::write_atomic(file, &json, false)) {
            tracing::debug!(file = %file.display(), %error, "the list of pulled images was not saved");
        }
    }
}

fn registry_of(name: &str) -> &str {
    registry(name).unwrap_or("docker.io")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = UNUSED_MILLIS;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn unused(images: &PulledImages, now: u64, pressure: DiskPressure) -> Option<String> {
        images.unused(at(now), pressure).map(|(id, _)| id)
    }

    #[test]
    fn the_image_that_was_unused_for_longest_goes_first() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("images.json");
        let images = PulledImages::open(&file);
        assert_eq!(unused(&images, HOUR, DiskPressure::Critical), None);
        images.on_pulled("web:1", "a".to_owned(), None, at(0));
        images.on_pulled("db:1", "b".to_owned(), None, at(1));
        images.on_used("web:1", at(2));
        assert_eq!(unused(&images, 2 * HOUR, DiskPressure::None), None);
        assert_eq!(unused(&images, HOUR, DiskPressure::Low), None);
        assert_eq!(unused(&images, HOUR + 1, DiskPressure::Low).as_deref(), Some("b"));
        assert_eq!(unused(&images, UNUSED_MILLIS_MIN + 1, DiskPressure::Critical).as_deref(), Some("b"));
        images.on_id_used("b", at(3));
        images.on_id_used("unknown", at(3));
        let images = PulledImages::open(&file);
        images.forget("b");
        let images = PulledImages::open(&file);
        assert!(images.contains("a") && !images.contains("b") && !images.contains("unknown"));
    }

    #[test]
    fn a_newer_image_takes_the_name() {
        let images = PulledImages::default();
        images.on_pulled("web:latest", "old".to_owned(), None, at(0));
        images.on_pulled("web:latest", "new".to_owned(), None, at(1));
        images.on_used("web:latest", at(2));
        let (id, image) = images.unused(at(HOUR), DiskPressure::Low).unwrap();
        assert_eq!((id.as_str(), image.names.len()), ("old", 0));
    }

    #[test]
    fn the_list_is_bounded() {
        let images = PulledImages::default();
        for n in 0..IMAGES_MAX + 2 {
            images.on_pulled(&format!("web:{n}"), n.to_string(), None, at(n as u64));
        }
        assert!(!images.contains("1") && images.contains("2") && images.images().len() == IMAGES_MAX);
        assert!(!images.is_too_long());
    }

    #[test]
    fn private_images_are_remembered_while_docker_has_them() {
        let images = PulledImages::default();
        for n in 0..=IMAGES_MAX {
            images.on_pulled(&format!("web:{n}"), n.to_string(), Some("ann".to_owned()), at(n as u64));
        }
        assert!(images.is_withheld("0", "web:0", None) && images.is_too_long());
        let last = IMAGES_MAX.to_string();
        images.retain(&BTreeSet::from(["0".to_owned()]), at(IMAGES_MAX as u64));
        assert!(images.is_withheld("0", "web:0", None) && !images.contains("1") && !images.is_too_long());
        assert!(images.is_withheld(&last, "web:0", None), "it was pulled after the list was made");
    }

    #[test]
    fn an_image_is_only_for_apps_that_could_pull_it() {
        let images = PulledImages::default();
        let pull =
            |login: Option<&str>| images.on_pulled("web:1", "a".to_owned(), login.map(str::to_owned), at(0));
        let withheld_by =
            |name: &str| [None, Some("ann"), Some("bob")].map(|login| images.is_withheld("a", name, login));
        let withheld = || withheld_by("web:1");
        pull(Some("ann"));
        assert_eq!((withheld(), images.has_private()), ([true, false, true], true));
        pull(Some("bob"));
        assert_eq!(withheld(), [true, false, false]);
        for n in 0..2 * IMAGES_MAX {
            images.on_pulled("db:1", n.to_string(), None, at(1));
        }
        assert_eq!(withheld(), [true, false, false], "it is not forgotten");
        images.on_pulled("reg:5000/web:1", "a".to_owned(), None, at(2));
        assert_eq!(withheld_by("reg:5000/web:1"), [false; 3], "that registry wants no login");
        assert_eq!(withheld(), [true, false, false], "this one does");
        pull(None);
        assert_eq!(withheld(), [false; 3]);
        images.on_pulled("free:1", "b".to_owned(), None, at(3));
        images.on_pulled("free:1", "b".to_owned(), Some("ann".to_owned()), at(3));
        assert!(!images.is_withheld("b", "free:1", None), "it needs no login");
        assert!(!images.is_withheld("of-the-machine", "web:1", None));
    }
}
