//! Reads the working directory of a container, and writes a checkpoint into it before the container starts.
//!
//! Nothing is mounted there, so the program can create, remove and rename its paths as it does under `docker run`.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use base::ids::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bollard::errors::Error;
use bollard::models::ContainerInspectResponse;
use fs_tree::tar_format::{END_OF_ARCHIVE, format_time, padding, pax_record, plain_header, write_headers};
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use system::tasks::spawn_blocking;
use tar::EntryType;
use transfer::{TransferBody, TransferError, TransferResult};

use super::create::{SANDBOX, container_name};
use super::transport::ApiVersion;
use super::{DockerRuntime, errors};
use crate::sandbox::workdir::{FoundFile, FoundFiles, WorkdirPlan, outermost, restored_dir};
use crate::task::{ContainerFiles, ContainerWorkdir, LaunchSpec, RuntimeError};

/// Time in which Docker has to list what a container begins with. It sends the content along, and a mount may have terabytes.
const LISTING_MAX: Duration = Duration::from_secs(15);
/// Links that are followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

#[async_trait]
impl ContainerFiles for DockerRuntime {
    async fn workdir(&self, task: &TaskId) -> TransferResult<Option<ContainerWorkdir>> {
        let container = match self.exec_transport.version.inspect(&container_name(task)).await {
            Err(error) if errors::is_status(&error, 404) => return Ok(None),
            inspected => inspected.map_err(failure)?,
        };
        let path = workdir_of(&container);
        if path == Path::new(SANDBOX) {
            return Ok(None);
        }
        let pid = container.state.and_then(|state| state.pid).filter(|pid| *pid > 0);
        let mounts = container.mounts.into_iter().flatten().filter_map(|mount| mount.destination);
        Ok(Some(ContainerWorkdir { path, pid, mounts: mounts.map(PathBuf::from).collect() }))
    }

    async fn archive(&self, task: &TaskId, path: &Path) -> TransferResult<Option<TransferBody>> {
        Container { engine: &self.exec_transport.version, name: &container_name(task) }.archive(path).await
    }
}

/// Carries out a [`WorkdirPlan`].
pub(super) struct WorkdirSetup {
    engine: ApiVersion,
    sandbox: PathBuf,
    plan: WorkdirPlan,
}

impl WorkdirSetup {
    /// Returns `None` unless the task saves files, and may write them outside its sandbox.
    pub(super) async fn of(engine: &ApiVersion, launch: &LaunchSpec) -> Option<Self> {
        launch.task.run()?;
        let (engine, sandbox) = (engine.clone(), launch.sandbox.clone());
        spawn_blocking(move || Some(Self { plan: WorkdirPlan::read(&sandbox)?, engine, sandbox }))
            .await
            .ok()?
    }

    /// Notes what a container that has not started has at the paths, and adds the checkpoint.
    pub(super) async fn apply(&self, id: &str) -> Result<(), RuntimeError> {
        self.prepare(Container { engine: &self.engine, name: id }).await.map_err(|error| match error {
            TransferError::Unavailable(reason) => RuntimeError::Unavailable(reason),
            error => RuntimeError::Failed(format!("preparing the working directory failed: {error}")),
        })
    }

    async fn prepare(&self, container: Container<'_>) -> TransferResult<()> {
        let inspected = self.engine.inspect(container.name).await.map_err(failure)?;
        let workdir = workdir_of(&inspected);
        let roots = outermost(&self.plan.paths, &workdir);

        let mut found = FoundFiles::default();
        if workdir != Path::new(SANDBOX) {
            match tokio::time::timeout(LISTING_MAX, container.list(&workdir, &roots)).await {
                Ok(files) => found.files = files?,
                Err(_) => {
                    found.older_than =
                        Some(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64)
                }
            }
        }

        if self.plan.restored_bytes.is_some() {
            let mounts = self.mounts_of(container, &inspected).await?;
            for root in &roots {
                self.restore(container, &workdir, root, &found, &mounts).await?;
            }
        }

        let sandbox = self.sandbox.clone();
        let written = spawn_blocking(move || found.write(&sandbox)).await.map_err(io::Error::from)?;
        Ok(written?)
    }

    async fn mounts_of(
        &self,
        container: Container<'_>,
        inspected: &ContainerInspectResponse,
    ) -> TransferResult<Vec<MountPlace>> {
        let mut mounts = Vec::new();
        for mount in inspected.mounts.iter().flatten() {
            let Some(destination) = mount.destination.as_deref().map(Path::new) else { continue };
            mounts.push(MountPlace {
                path: container.resolve(destination).await?.whole(),
                is_volume: self.plan.volumes.iter().any(|volume| volume == destination),
                is_read_only: mount.rw == Some(false),
            });
        }
        Ok(mounts)
    }

    /// Copies what the checkpoint has at `root` into the container.
    async fn restore(
        &self,
        container: Container<'_>,
        workdir: &Path,
        root: &Path,
        found: &FoundFiles,
        mounts: &[MountPlace],
    ) -> TransferResult<()> {
        let restored = restored_dir(&self.sandbox);
        if tokio::fs::symlink_metadata(restored.join(root)).await.is_err() {
            return Ok(());
        }
        let had_files = |path: &Path| {
            found.older_than.is_some()
                || found.files.iter().any(|file| Path::new(&file.path).starts_with(path))
        };
        let mut place = container.resolve(&workdir.join(root)).await?;
        let target = place.whole();

        if let Some(volume) = mounts.iter().find(|mount| mount.is_volume && target.starts_with(&mount.path)) {
            // The files in a volume are at least as new as their copy, and may be in use.
            if had_files(root) {
                return Ok(());
            }
            if self.plan.only_user.is_some() {
                return Err(TransferError::Refused(format!(
                    "the volume at {} has lost {}, and a checkpoint is restored into a volume only for root. Have the program \
                     write it to $MESOS_SANDBOX",
                    volume.path.display(),
                    root.display()
                )));
            }
        }

        // Files of the image that an earlier attempt has deleted must not return.
        if let Some(checkpoint) = self.plan.checkpoint.as_ref().filter(|path| path.starts_with(root))
            && had_files(checkpoint)
            && tokio::fs::symlink_metadata(restored.join(checkpoint)).await.is_ok()
        {
            let directory = container.resolve(&workdir.join(checkpoint)).await?.whole();
            let has_mount = mounts.iter().any(|mount| mount.path.starts_with(&directory));
            let is_in_volume =
                mounts.iter().any(|mount| mount.is_volume && directory.starts_with(&mount.path));
            if !has_mount && !is_in_volume {
                container.remove(&directory).await?;
                place.is_directory &= place.existing != directory;
            }
        }

        let is_left_alone = |mount: &&MountPlace| {
            (mount.is_volume || mount.is_read_only) && mount.path != target && mount.path.starts_with(&target)
        };
        let left_alone: Vec<PathBuf> =
            mounts.iter().filter(is_left_alone).map(|it| it.path.clone()).collect();
        let (source, base) = (restored.join(root), place.base().to_owned());
        let upload = Upload { source, base: base.clone(), target, left_alone };
        container.unpack(&base, TransferBody::written_by(move |out| upload.write(out))).await
    }
}

struct MountPlace {
    /// Without links.
    path: PathBuf,
    is_volume: bool,
    is_read_only: bool,
}

fn workdir_of(container: &ContainerInspectResponse) -> PathBuf {
    let named = container.config.as_ref().and_then(|config| config.working_dir.as_deref());
    Path::new("/").join(named.unwrap_or_default())
}

/// The file system of a container, as the Engine serves it.
#[derive(Clone, Copy)]
struct Container<'a> {
    engine: &'a ApiVersion,
    name: &'a str,
}

/// An absolute path without links.
struct Place {
    existing: PathBuf,
    /// Its further parts.
    missing: PathBuf,
    is_directory: bool,
}

impl Place {
    fn whole(&self) -> PathBuf {
        self.existing.iter().chain(&self.missing).collect()
    }

    /// Returns the nearest directory that exists.
    fn base(&self) -> &Path {
        if self.is_directory { &self.existing } else { self.existing.parent().unwrap_or(&self.existing) }
    }
}

/// What the Engine says of a path.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PathStat {
    /// Go's `fs.FileMode`.
    mode: u32,
    #[serde(default)]
    link_target: PathBuf,
}

impl PathStat {
    const IS_DIRECTORY: u32 = 1 << 31;
    const IS_LINK: u32 = 1 << 27;
}

impl Container<'_> {
    fn address(&self, path: &Path) -> String {
        let encoded = utf8_percent_encode(&path.to_string_lossy(), NON_ALPHANUMERIC).to_string();
        format!("/containers/{}/archive?path={encoded}", self.name)
    }

    async fn stat(&self, path: &Path) -> TransferResult<Option<PathStat>> {
        let asked =
            self.engine.stream_archive(Method::HEAD, &self.address(path), TransferBody::default()).await;
        let answer = match asked {
            Err(error) if errors::is_status(&error, 404) => return Ok(None),
            answer => answer.map_err(failure)?,
        };
        let encoded =
            answer.headers().get("x-docker-container-path-stat").and_then(|value| value.to_str().ok());
        // Podman uses the URL-safe alphabet.
        let json = encoded.and_then(|text| STANDARD.decode(text.replace('-', "+").replace('_', "/")).ok());
        match json.and_then(|json| serde_json::from_slice(&json).ok()) {
            Some(found) => Ok(Some(found)),
            None => Err(TransferError::Refused(format!("Docker does not describe {}", path.display()))),
        }
    }

    async fn resolve(&self, path: &Path) -> TransferResult<Place> {
        let mut rest = path.to_owned();
        'links: for _ in 0..LINKS_MAX {
            let mut place = Place { existing: "/".into(), missing: PathBuf::new(), is_directory: true };
            let parts: Vec<PathBuf> = rest.iter().skip(1).map(PathBuf::from).collect();
            for (position, part) in parts.iter().enumerate() {
                let next = place.existing.join(part);
                let found = if place.is_directory { self.stat(&next).await? } else { None };
                let Some(found) = found else {
                    place.missing = parts[position..].iter().collect();
                    break;
                };
                if found.mode & PathStat::IS_LINK != 0 {
                    rest = place.existing.join(found.link_target);
                    rest.extend(&parts[position + 1..]);
                    continue 'links;
                }
                place.existing = next;
                place.is_directory = found.mode & PathStat::IS_DIRECTORY != 0;
            }
            return Ok(place);
        }
        Err(TransferError::Refused(format!("{} has too many links", path.display())))
    }

    async fn archive(&self, path: &Path) -> TransferResult<Option<TransferBody>> {
        // The Engine follows the links on the way, but not the last.
        let target = match self.stat(path).await? {
            None => return Ok(None),
            Some(found) if found.mode & PathStat::IS_LINK != 0 => found.link_target,
            Some(_) => path.components().collect(),
        };
        if target.file_name().is_none() {
            return Ok(None);
        }
        match self.engine.stream_archive(Method::GET, &self.address(&target), TransferBody::default()).await {
            Err(error) if errors::is_status(&error, 404) => Ok(None),
            answer => Ok(Some(TransferBody::new(answer.map_err(failure)?.into_body()))),
        }
    }

    async fn list(&self, workdir: &Path, roots: &[PathBuf]) -> TransferResult<Vec<FoundFile>> {
        let mut files = Vec::new();
        for root in roots {
            if let Some(archive) = self.archive(&workdir.join(root)).await? {
                let root = root.clone();
                files.extend(archive.read_by(move |archive| list_archive(archive, &root)).await?);
            }
        }
        Ok(files)
    }

    async fn unpack(&self, directory: &Path, archive: TransferBody) -> TransferResult<()> {
        self.engine.stream_archive(Method::PUT, &self.address(directory), archive).await.map_err(failure)?;
        Ok(())
    }

    /// Replaces a directory by an empty file. The Engine has no call that deletes, but removes what is in the way of a copy.
    async fn remove(&self, directory: &Path) -> TransferResult<()> {
        let (Some(parent), Some(name)) = (directory.parent(), directory.file_name()) else { return Ok(()) };
        let mut archive = Vec::new();
        write_headers(&mut archive, plain_header(EntryType::Regular, 0o600, 0), &[], Path::new(name), &[])?;
        archive.extend(END_OF_ARCHIVE);
        self.unpack(parent, bytes::Bytes::from(archive).into()).await
    }
}

/// Lists the files and links of an archive, whose top is at `root`.
fn list_archive(archive: impl Read, root: &Path) -> io::Result<Vec<FoundFile>> {
    let mut files = Vec::new();
    let mut sizes: HashMap<PathBuf, u64> = HashMap::new();
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries()? {
        let entry = entry?;
        let name = entry.path()?.into_owned();
        let link = entry.link_name()?.unwrap_or_default();
        let modified = entry.header().mtime()? as i64;
        let (size, modified) = match entry.header().entry_type() {
            EntryType::Regular => (entry.size(), modified),
            EntryType::Link => (sizes.get(&*link).copied().unwrap_or_default(), modified),
            EntryType::Symlink => (link.as_os_str().len() as u64, 0),
            _ => continue,
        };
        let path: PathBuf = root.iter().chain(name.iter().skip(1)).collect();
        files.push(FoundFile { path: path.into(), size, modified });
        sizes.insert(name, size);
        if files.len() > blobs::limits::TREE_ENTRIES_MAX {
            break;
        }
    }
    Ok(files)
}

/// A file or a directory of the machine on its way into a container, with its owners, times and links.
struct Upload {
    source: PathBuf,
    /// The directory of the container in which the archive is unpacked.
    base: PathBuf,
    /// Where the source goes. That may be `base` itself.
    target: PathBuf,
    /// Mounts below the target that get nothing.
    left_alone: Vec<PathBuf>,
}

impl Upload {
    fn write(&self, mut out: &mut dyn Write) -> io::Result<()> {
        let top = self.target.strip_prefix(&self.base).map_err(io::Error::other)?;
        // The Engine would give the directories on the way to root.
        let owner = fs::symlink_metadata(&self.source)?;
        let parents: Vec<&Path> =
            top.ancestors().skip(1).filter(|path| !path.as_os_str().is_empty()).collect();
        for parent in parents.into_iter().rev() {
            let mut header = header_of(&owner, EntryType::Directory, 0);
            header.set_mode(owner.mode() & 0o022 | 0o755);
            write_headers(&mut out, header, &[], parent, &[])?;
        }

        let mut first_names: HashMap<u64, PathBuf> = HashMap::new();
        let mut pending = vec![(self.source.clone(), top.to_owned())];
        while let Some((source, name)) = pending.pop() {
            if self.left_alone.contains(&self.base.join(&name)) {
                continue;
            }
            let found = fs::symlink_metadata(&source)?;
            if found.is_dir() {
                for entry in fs::read_dir(&source)? {
                    let entry = entry?;
                    pending.push((entry.path(), name.join(entry.file_name())));
                }
                // A directory that the container has already stays as it is.
                if !name.as_os_str().is_empty() {
                    write_header(&mut out, &found, EntryType::Directory, &name, Path::new(""))?;
                }
            } else if found.is_symlink() {
                write_header(&mut out, &found, EntryType::Symlink, &name, &fs::read_link(&source)?)?;
            } else if let Some(first) = first_names.get(&found.ino()) {
                write_header(&mut out, &found, EntryType::Link, &name, first)?;
            } else if found.is_file() {
                write_header(&mut out, &found, EntryType::Regular, &name, Path::new(""))?;
                io::copy(&mut File::open(&source)?, &mut out)?;
                out.write_all(padding(found.len()))?;
                first_names.insert(found.ino(), name);
            }
        }
        out.write_all(END_OF_ARCHIVE)
    }
}

fn header_of(found: &Metadata, kind: EntryType, size: u64) -> tar::Header {
    let mut header = plain_header(kind, found.mode(), size);
    header.set_uid(found.uid().into());
    header.set_gid(found.gid().into());
    header.set_mtime(found.mtime().try_into().unwrap_or_default());
    header
}

fn write_header(
    out: &mut impl Write,
    found: &Metadata,
    kind: EntryType,
    name: &Path,
    link: &Path,
) -> io::Result<()> {
    let size = if kind == EntryType::Regular { found.len() } else { 0 };
    let modified = format_time(rustix::fs::Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() });
    let records = pax_record(b"mtime", modified.as_bytes());
    write_headers(out, header_of(found, kind, size), &records, name, link.as_os_str().as_bytes())
}

fn failure(error: Error) -> TransferError {
    match errors::runtime_error(error) {
        RuntimeError::Unavailable(reason) => TransferError::Unavailable(reason),
        error => TransferError::Refused(error.to_string()),
    }
}
