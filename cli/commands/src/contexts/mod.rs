//! Contexts: saved clusters, each with its addresses, its CA and a token, and which of them a command uses.

mod adopt;
mod follow;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, anyhow, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use clap::ArgMatches;
use clap::parser::ValueSource;
use client::MasterAddress;
use identity::TrustedMasters;
use identity::tls::anonymous_client_config;
use serde::{Deserialize, Serialize};

pub(crate) use self::adopt::add_machines;
pub use self::follow::{follow, machine_list};
pub(crate) use self::follow::{follow_active, record_addresses};
use crate::args::{ClientArgs, DEFAULT_MASTER};
use crate::host::ssh::SshAddress;

/// Stands for no context: the cluster on this machine.
pub const LOCAL: &str = "local";
/// Holds tokens, so only the user can read it.
const FILE: &str = "contexts.json";
/// Begins a context that is written as one string.
const SHARED_PREFIX: &str = "gantry-context:";
const NAME_BYTES_MAX: usize = 64;
const ENDPOINTS_MAX: usize = 32;

/// The context that this process talks to.
pub static ACTIVE: OnceLock<Context> = OnceLock::new();

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Context {
    pub name: String,
    pub masters: Vec<Endpoint>,
    /// That of the cluster's CA.
    pub fingerprint: Option<String>,
    pub token: Option<String>,
    /// Known if the context has machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<Machine>,
}

/// A master's API, and the SSH address from which it is reached unless it is reached directly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub url: String,
    pub ssh: Option<String>,
}

/// A machine on which the user is root, with its address in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub ssh: String,
    pub ip: IpAddr,
}

impl Context {
    /// Returns the addresses for a client. This also checks the context.
    pub fn addresses(&self) -> anyhow::Result<Vec<MasterAddress>> {
        check_name(&self.name)?;
        ensure!(
            (1..=ENDPOINTS_MAX).contains(&self.masters.len()),
            "the context {} needs from 1 to {ENDPOINTS_MAX} masters",
            self.name
        );
        let authority = self.fingerprint.as_deref().map(str::parse).transpose();
        let authority =
            authority.map_err(|_| anyhow!("the context {} has an invalid fingerprint", self.name))?;
        let tls =
            Arc::new(anonymous_client_config(TrustedMasters { authority, ..TrustedMasters::default() })?);
        let address = |Endpoint { url, ssh }: &Endpoint| {
            let mut address = MasterAddress::parse(url).with_context(|| {
                format!("`{url}` is not the address of a master; write it like https://10.0.0.1:5051")
            })?;
            let has_tls = address.name.starts_with("https://");
            ensure!(
                !has_tls || authority.is_some(),
                "{url} needs --fingerprint, which `clusterctl ca show` prints on a master"
            );
            if let Some(ssh) = ssh {
                ensure!(has_tls, "{url} has no TLS, which a context over SSH needs");
                address.ssh = Some(parse_ssh(ssh)?.ssh(&[]).get_args().map(ToOwned::to_owned).collect());
            }
            address.tls = Some(tls.clone());
            address.token.clone_from(&self.token);
            Ok(address)
        };
        self.masters.iter().map(address).collect()
    }

    pub fn to_shared(&self) -> anyhow::Result<String> {
        Ok(format!("{SHARED_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self)?)))
    }

    /// No error quotes the text, which is a secret.
    pub(crate) fn from_shared(text: &str) -> anyhow::Result<Self> {
        // Mail and chat programs break long lines.
        let text: String = text.split_whitespace().collect();
        let json = text.strip_prefix(SHARED_PREFIX).and_then(|rest| BASE64_URL_SAFE_NO_PAD.decode(rest).ok());
        let context: Self = json
            .and_then(|json| serde_json::from_slice(&json).ok())
            .context("this is not the whole string that `clusterctl contexts share deploy` prints")?;
        context.addresses()?;
        Ok(Self { machines: Vec::new(), ..context })
    }
}

pub(crate) fn parse_ssh(text: &str) -> anyhow::Result<SshAddress> {
    text.parse().map_err(|advice| anyhow!("`{text}`: {advice}"))
}

pub fn check_name(name: &str) -> anyhow::Result<()> {
    let is_plain =
        name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) && !name.starts_with('-');
    ensure!(
        is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) && name != LOCAL,
        "the name of a context has 1 to {NAME_BYTES_MAX} letters, digits and the characters -_. and is not `{LOCAL}`"
    );
    Ok(())
}

/// Returns the path of a file with settings of the user.
pub fn settings_file(file: &str) -> Option<PathBuf> {
    let directory = |name: &str| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let settings = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(settings.join("gantry").join(file))
}

/// The user's contexts.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    pub current: Option<String>,
    pub contexts: Vec<Context>,
}

impl Saved {
    pub fn load() -> anyhow::Result<Self> {
        let Some(file) = settings_file(FILE) else { return Ok(Self::default()) };
        match std::fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => bytes
                .map_err(anyhow::Error::from)
                .and_then(|bytes| Ok(serde_json::from_str(&spec::reader::decode(&bytes)?)?))
                .with_context(|| format!("cannot read the contexts in {}", file.display())),
        }
    }

    /// Changes the file under a lock, so that two commands keep each other's tokens.
    pub fn update(change: impl FnOnce(&mut Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let file = settings_file(FILE).context("neither HOME nor XDG_CONFIG_HOME is set")?;
        let unwritable = || format!("cannot write {}", file.display());
        let dir = file.with_file_name("");
        let lock = std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::File::open(&dir))
            .with_context(unwritable)?;
        // Some network file systems have no such locks.
        let _ = lock.lock();
        let mut saved = Self::load()?;
        change(&mut saved)?;
        system::files::write_atomic(&file, &serde_json::to_vec_pretty(&saved)?, true).with_context(unwritable)
    }

    pub fn get(&mut self, name: &str) -> anyhow::Result<&mut Context> {
        check_name(name)?;
        let found = self.contexts.iter_mut().find(|context| context.name == name);
        found.with_context(|| format!("there is no context {name}; `clusterctl contexts list` shows them"))
    }

    /// Adds or replaces a context, and makes it the current one.
    pub fn put(&mut self, context: Context) -> anyhow::Result<()> {
        context.addresses()?;
        self.remove(&context.name);
        self.current = Some(context.name.clone());
        self.contexts.push(context);
        self.contexts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    pub fn remove(&mut self, name: &str) {
        self.contexts.retain(|context| context.name != name);
        self.current.take_if(|current| current == name);
    }
}

pub fn find(name: &str) -> anyhow::Result<Option<Context>> {
    Ok(Saved::load()?.contexts.into_iter().find(|context| context.name == name))
}

/// Changes the saved form of the context in use. Returns `false` if there is none.
pub(crate) fn update_active(change: impl FnOnce(&mut Context)) -> anyhow::Result<bool> {
    let Some(active) = ACTIVE.get() else { return Ok(false) };
    if find(&active.name)?.as_ref() != Some(active) {
        return Ok(false);
    }
    Saved::update(|saved| saved.get(&active.name).map(change)).map(|()| true)
}

/// Removes a machine from a context, and the context with its last machine.
pub fn forget_machine(name: &str, ssh: &str) -> anyhow::Result<()> {
    Saved::update(|saved| {
        let context = saved.get(name)?;
        context.machines.retain(|machine| machine.ssh != ssh);
        context.masters.retain(|master| master.ssh.as_deref() != Some(ssh));
        if context.machines.is_empty() {
            saved.remove(name);
        }
        Ok(())
    })
}

/// Decides between `--master` and `--context`: a flag comes before a variable.
pub fn apply_precedence(args: &mut ClientArgs, matches: &ArgMatches) -> anyhow::Result<()> {
    let master = matches.value_source("master").filter(|source| *source != ValueSource::DefaultValue);
    let context = matches.value_source("context");
    ensure!(
        master.is_none() || master != context,
        "give only one of --master and --context, or of CLUSTERCTL_MASTER and CLUSTERCTL_CONTEXT"
    );
    args.names_master = master > context;
    if args.names_master {
        args.context = None;
    }
    Ok(())
}

/// Returns the context that a command uses; `None` if it uses `--master`, or the cluster on this machine.
pub fn selected(args: &ClientArgs) -> anyhow::Result<Option<Context>> {
    let name = match &args.context {
        Some(text) if text.trim_start().starts_with(SHARED_PREFIX) => {
            return Context::from_shared(text).map(Some);
        }
        Some(name) => Some(name.clone()),
        None if args.names_master || args.master != [DEFAULT_MASTER] => None,
        None => Saved::load()?.current,
    };
    name.filter(|name| name != LOCAL).map(|name| Saved::load()?.get(&name).cloned()).transpose()
}
