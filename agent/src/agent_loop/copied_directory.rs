//! What an agent does whose data directory is a copy ([`Location`] says how it knows).
//!
//! It touches no task, volume, port or network. It makes itself known to the leader, so that `status` can name it, and exits with
//! advice. Its service starts it again and again, until a person has said what the copy is for ([`CopyPurpose`]).

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use spec::wire::{AgentInfo, CopyPurpose, Hello, VERSION};
use system::files;
use tracing::{debug, info};

use super::hollow_agents::ProcessContext;
use super::{AgentError, master_connection, open};
use crate::core::{AgentIdentity, Location};
use crate::host::fingerprint;
use crate::options::AgentOptions;
use crate::storage::data_dir::{DataDir, DiskError, io_error};

/// Time for each master to take note of a copy.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(3);
const IDENTITY_FILE: &str = "identity.json";
/// How the directory is named that gets what a new agent has inherited. The id of the original's directory follows.
const INHERITED_PREFIX: &str = "copied-";
/// What a new agent goes on using. With the certificate it needs no join token.
const KEPT_FILES: [&str; 4] = ["lock", "certificate.pem", "used-token.pem", files::LOST_AND_FOUND];

/// Opens the data directory, and carries out what a person has said about it. Fails if it is a copy and nobody has.
pub(super) async fn open_unless_copy(
    options: &AgentOptions,
    sync: bool,
) -> Result<(Arc<DataDir>, AgentIdentity), AgentError> {
    let (mut disk, mut identity) = open(&options.data_dir, sync).await?;
    let (dir, location) = (disk.root().to_owned(), locate(options, disk.root())?);
    identity.location = Some(location.clone());
    let is_said = |purpose: CopyPurpose| dir.join(purpose.file_name()).exists();
    if identity.is_copy() {
        match (is_said(CopyPurpose::NewAgent), is_said(CopyPurpose::SameAgent)) {
            (false, false) => return Err(refuse(options, &identity, &location).await),
            (true, true) => return Err(AgentError::CopyForBoth(dir)),
            (false, true) => {
                (identity.home, identity.has_met_original) = (Some(location), false);
                disk.save_identity(&identity)?;
                info!("the agent keeps its id in this place");
            }
            (true, false) => {
                if identity.home.as_ref().is_some_and(|home| location.poses_as(home)) {
                    announce(options, &identity, &location).await;
                    return Err(AgentError::CopyWithSameAddress);
                }
                set_inheritance_aside(&dir, &identity)?;
                drop(disk);
                (disk, identity) = open(&dir, sync).await?;
                identity.location = Some(location);
            }
        }
    }
    for purpose in [CopyPurpose::NewAgent, CopyPurpose::SameAgent] {
        let file = dir.join(purpose.file_name());
        if is_said(purpose) {
            fs::remove_file(&file).map_err(io_error(&file))?;
        }
    }
    Ok((disk, identity))
}

/// Remembers that the agent has met its original at the leader. Returns the error with which it ends.
pub(super) async fn on_original_met(
    options: &AgentOptions,
    disk: &DataDir,
    identity: &AgentIdentity,
) -> AgentError {
    match disk.save_identity(identity).and_then(|()| locate(options, disk.root())) {
        Ok(location) => refuse(options, identity, &location).await,
        Err(error) => error.into(),
    }
}

fn locate(options: &AgentOptions, dir: &Path) -> Result<Location, DiskError> {
    let (device, inode) = fingerprint::device_and_inode(dir).map_err(io_error(dir))?;
    Ok(Location {
        product_uuid: fingerprint::product_uuid(),
        network_cards: fingerprint::network_cards(),
        machine_id: fingerprint::machine_id(),
        device,
        inode,
        path: dir.display().to_string(),
        hostname: options.hostname.clone().unwrap_or_else(|| options.ip.to_string()),
        ip: options.ip,
        has_ip: UdpSocket::bind((options.ip, 0)).is_ok(),
    })
}

/// Tells the leader of this copy, and returns the error with which the agent ends.
async fn refuse(options: &AgentOptions, identity: &AgentIdentity, location: &Location) -> AgentError {
    announce(options, identity, location).await;
    AgentError::Copy {
        original: identity.home.as_ref().unwrap_or(location).hostname.clone(),
        dir: location.path.clone(),
    }
}

/// Sends each master a hello that asks for no session. Those that do not lead ignore it.
async fn announce(options: &AgentOptions, identity: &AgentIdentity, location: &Location) {
    let Ok(shared) = ProcessContext::new(options) else { return };
    let hello = Hello {
        protocol: VERSION,
        agent_id: identity.agent_id.clone(),
        cluster_id: identity.cluster_id,
        fence: Default::default(),
        info: bare_info(location),
        tasks: Vec::new(),
        raft_group: None,
        conditions: Default::default(),
        copied_dir: Some(location.path.clone()),
    };
    let mut masters = [&options.masters[..], &identity.masters[..]].concat();
    masters.sort_unstable();
    masters.dedup();
    let greet = |master| master_connection::greet(&shared, master, hello.clone(), ANNOUNCE_TIMEOUT);
    for error in join_all(masters.into_iter().map(greet)).await.into_iter().filter_map(Result::err) {
        debug!(%error, "a master was not told of this copy");
    }
}

/// Describes an agent that offers nothing.
fn bare_info(location: &Location) -> AgentInfo {
    AgentInfo {
        hostname: location.hostname.clone(),
        ip: location.ip,
        capacity: Default::default(),
        ports: Vec::new(),
        attributes: Default::default(),
        runtimes: Default::default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        key: None,
        devices: Vec::new(),
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
    }
}

/// Moves what came from the original into a subdirectory, so that the agent starts anew and nothing is deleted. The identity goes
/// last: after a crash the directory is still a copy, and this is repeated.
fn set_inheritance_aside(dir: &Path, identity: &AgentIdentity) -> Result<(), DiskError> {
    let aside = dir.join(format!("{INHERITED_PREFIX}{}", identity.data_dir_id));
    files::make_dir(&aside, files::PRIVATE).map_err(io_error(&aside))?;
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error(dir))? {
        let name = entry.map_err(io_error(dir))?.file_name().to_string_lossy().into_owned();
        let stays = KEPT_FILES.contains(&name.as_str())
            || name.starts_with(INHERITED_PREFIX)
            || name == CopyPurpose::NewAgent.file_name();
        // What is in both places was created anew after a crash, and is empty.
        if !stays && !aside.join(&name).exists() {
            names.push(name);
        }
    }
    names.sort_by_key(|name| name == IDENTITY_FILE);
    for name in names {
        let path = dir.join(&name);
        fs::rename(&path, aside.join(&name)).map_err(io_error(&path))?;
    }
    info!(dir = %aside.display(), "the agent joins as a new one; what it had from its original was moved");
    Ok(())
}
