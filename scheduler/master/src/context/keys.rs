//! The keys of this master: in a file of its data directory, and in memory with a certificate that it issues itself. So a
//! master needs no other one to renew its certificate, however long it was off.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fmt, fs, io};

use arc_swap::ArcSwapOption;
use base::ids::{KeyId, MasterId};
use base::time::Timestamp;
use dns::names::MASTER_NAMES;
use identity::request::ClusterKeys;
use identity::{
    AuthorityRecord, CertificateAuthority, ClientConfig, ClusterKey, Credentials, IdentityError,
    IssuedCertificate, NodeKey, NodeName, PresentedCertificate, ServerConfig, TlsMode, TrustedMasters,
    key_file,
};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use state::State;
use system::{clock, files};
use tokio::sync::watch;

use super::caller::{Caller, CertifiedKey};
use crate::context::options::{MACHINE_NAME, MasterOptions};
use crate::limits::AGENT_CONNECTIONS_MAX;

/// The file in the data directory of a master.
const KEYS_FILE: &str = "keys.pem";
/// Next to it: the keys of a CA that this master has proposed, until the state has that CA or another one.
const PROPOSED_FILE: &str = "keys.pem.proposed";
/// Next to it, in a cluster without a CA: the key that encrypts the local CA of routes.
const OWN_KEY_FILE: &str = "local-ca-key.pem";
const OWN_KEY_LABEL: &str = "GANTRY LOCAL CA KEY";
const KEYS_LABEL: &str = "GANTRY MASTER KEYS";
const DAY_MILLIS: u64 = 24 * 3600 * 1000;
/// Shortest time between two log lines about requests that were refused, since any client can send them.
const REFUSAL_LOG_MILLIS: u64 = 1000;
/// What `clusterctl ca export-key` writes.
const EXPORT_LABEL: &str = "GANTRY CLUSTER KEYS";

/// Why a master has no keys.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file could not be read or written.
    #[error("cannot use the keys in {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A key or a certificate was not created or read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory has no keys.
    #[error("{} has no keys: its cluster has no CA, or it is not that of a master", .0.display())]
    NoKeys(PathBuf),
    /// The master has neither keys nor a token.
    #[error(
        "this master has no keys for TLS: give it a token of `clusterctl tokens create master` with --token, or, if its \
         cluster has no CA yet, start it with --tls prefer and run `clusterctl ca init`"
    )]
    NoToken,
    /// The cluster refuses this master until a person does something about it.
    #[error("the cluster gives this master no keys: {0}")]
    Refused(String),
}

/// The content of [`KEYS_FILE`].
#[derive(Clone, Serialize, Deserialize)]
struct StoredKeys {
    cluster: ClusterKeys,
    /// The private key of this master (PKCS #8).
    node_key: Vec<u8>,
    /// Whether connections use TLS if the options do not say so: as they said it last.
    mode: TlsMode,
}

fn read(dir: &Path) -> Result<Option<StoredKeys>, KeysError> {
    let path = dir.join(KEYS_FILE);
    key_file::read(&path, KEYS_LABEL).map_err(|source| KeysError::File { path, source })
}

fn write(dir: &Path, keys: &StoredKeys) -> Result<(), KeysError> {
    write_file(dir, KEYS_FILE, KEYS_LABEL, keys)
}

fn write_file(dir: &Path, name: &str, label: &str, keys: &impl Serialize) -> Result<(), KeysError> {
    let path = dir.join(name);
    let written = files::make_dir(dir, files::PRIVATE).and_then(|()| key_file::write(&path, label, keys));
    written.map_err(|source| KeysError::File { path, source })
}

/// Returns whether the connections of the master in `dir` use TLS unless its options say otherwise; `None` if it has no
/// keys.
pub fn stored_mode(dir: &Path) -> Result<Option<TlsMode>, KeysError> {
    Ok(read(dir)?.map(|keys| keys.mode))
}

/// Writes the keys of the cluster, which the master in `dir` has, to a new file that only this user can read. Returns the
/// id of their CA.
pub fn export_keys(dir: &Path, file: &Path) -> Result<KeyId, KeysError> {
    let keys = read(dir)?.ok_or_else(|| KeysError::NoKeys(dir.to_owned()))?;
    let written = key_file::write(file, EXPORT_LABEL, &keys.cluster);
    written.map_err(|source| KeysError::File { path: file.to_owned(), source })?;
    Ok(keys.cluster.authority.key)
}

/// Reads a file of [`export_keys`].
pub fn read_exported_keys(file: &Path) -> Result<ClusterKeys, KeysError> {
    let failed = |source| KeysError::File { path: file.to_owned(), source };
    let missing = || failed(io::ErrorKind::NotFound.into());
    key_file::read(file, EXPORT_LABEL).map_err(failed)?.ok_or_else(missing)
}

/// Gives a new master in `dir` the keys of its cluster, and a key of its own.
pub(crate) fn install_keys(dir: &Path, cluster: ClusterKeys) -> Result<(), KeysError> {
    // A key that does not fit the CA is noticed now.
    CertificateAuthority::open(cluster.authority.clone(), &cluster.cluster_key)?;
    let node_key = NodeKey::generate().to_pkcs8();
    write(dir, &StoredKeys { cluster, node_key, mode: TlsMode::Require })
}

/// Returns the addresses and host names at which clients such as browsers reach this master.
fn hosts_of(options: &MasterOptions) -> Vec<String> {
    let advertised = options.advertised_http.rsplit_once(':').map_or("", |(host, _)| host);
    let addresses = [options.http.ip(), options.rpc.ip()].map(|ip| ip.to_string());
    let domain = &options.zone.domain;
    let names = MASTER_NAMES.map(|name| format!("{name}.{domain}"));
    let mut hosts = vec![advertised.trim_matches(['[', ']']).to_owned(), "localhost".to_owned()];
    hosts.extend(["127.0.0.1", "::1"].map(str::to_owned));
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
    hosts.extend(Some(MACHINE_NAME.clone()).filter(|name| name.chars().all(is_name)));
    hosts.extend(addresses.into_iter().chain(names).chain(options.allowed_hosts.iter().cloned()));
    let is_unspecified = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    hosts.retain(|host| !host.is_empty() && host != "*" && !is_unspecified(host));
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Generates the keys of a cluster that has none.
fn new_cluster_keys() -> Result<ClusterKeys, IdentityError> {
    let cluster_key = ClusterKey::generate();
    let authority = CertificateAuthority::generate(&cluster_key)?.record().clone();
    Ok(ClusterKeys { cluster_key, authority })
}

/// The keys that this master uses now.
pub struct MasterIdentity {
    stored: StoredKeys,
    pub(crate) authority: CertificateAuthority,
    /// The id of this master's own key.
    pub key: KeyId,
    pub(crate) certificate: IssuedCertificate,
    credentials: Credentials,
    pub(crate) server_config: Arc<ServerConfig>,
}

impl fmt::Debug for MasterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MasterIdentity({})", self.key)
    }
}

impl MasterIdentity {
    /// Issues a certificate for the master with this number.
    fn new(stored: StoredKeys, number: u64, hosts: &[String], now: Timestamp) -> Result<Self, IdentityError> {
        let ClusterKeys { cluster_key, authority } = &stored.cluster;
        let authority = CertificateAuthority::open(authority.clone(), cluster_key)?;
        let key = NodeKey::from_pkcs8(&stored.node_key)?;
        let certificate = authority.issue(&key.public_key(), NodeName::Master(number), hosts, now)?;
        let credentials = Credentials::new(&key, &certificate);
        let server_config = credentials.server_config()?;
        Ok(Self { stored, authority, key: key.id(), certificate, credentials, server_config })
    }

    /// Returns what every master has.
    pub(crate) fn cluster_keys(&self) -> &ClusterKeys {
        &self.stored.cluster
    }
}

/// TLS on the connections of this master. A master without keys has none.
#[derive(Debug)]
pub struct MasterTls {
    /// Whether connections use it.
    pub mode: TlsMode,
    hosts: Vec<String>,
    dir: OnceLock<PathBuf>,
    /// The number of this master in the replicated group; 0 until it is known.
    number: AtomicU64,
    identity: ArcSwapOption<MasterIdentity>,
    /// The content of [`PROPOSED_FILE`].
    proposed: Mutex<Option<ClusterKeys>>,
    /// The content of [`OWN_KEY_FILE`].
    own_key: OnceLock<ClusterKey>,
    /// Changes with each certificate of this master.
    renewed: watch::Sender<u64>,
    presented: Mutex<PresentedCertificates>,
    /// Time of the last log line about a request that was refused, in milliseconds.
    refusal_logged_at: AtomicU64,
}

/// Certificates that other nodes have presented to this master.
#[derive(Debug, Default)]
struct PresentedCertificates {
    expiries: BTreeMap<KeyId, Timestamp>,
    masters: BTreeMap<MasterId, CertifiedKey>,
    /// The certificate of the CA (DER) that has issued the latest one of each master.
    authorities: BTreeMap<MasterId, Vec<u8>>,
}

impl MasterTls {
    /// Creates the object without keys.
    pub fn new(options: &MasterOptions) -> Self {
        Self {
            mode: options.tls,
            hosts: hosts_of(options),
            dir: OnceLock::new(),
            number: AtomicU64::new(0),
            identity: ArcSwapOption::default(),
            proposed: Mutex::default(),
            own_key: OnceLock::new(),
            renewed: watch::Sender::default(),
            presented: Mutex::default(),
            refusal_logged_at: AtomicU64::new(0),
        }
    }

    /// Uses the keys in the data directory, if there are any. Remembers there with which mode the master was started, since
    /// the next start may have no option that says it.
    pub fn load(&self, dir: &Path) -> Result<(), KeysError> {
        // A master has one directory.
        let _ = self.dir.set(dir.to_owned());
        let path = dir.join(PROPOSED_FILE);
        *self.proposed() =
            key_file::read(&path, EXPORT_LABEL).map_err(|source| KeysError::File { path, source })?;
        let Some(stored) = read(dir)? else { return Ok(()) };
        if self.mode == TlsMode::Off || self.mode == stored.mode {
            return self.activate(stored);
        }
        self.replace(StoredKeys { mode: self.mode, ..stored })
    }

    /// Returns the current keys.
    pub fn identity(&self) -> Option<Arc<MasterIdentity>> {
        self.identity.load_full()
    }

    /// Returns the key that encrypts what the replicated state keeps secret.
    pub fn cluster_key(&self) -> Option<ClusterKey> {
        self.identity().map(|identity| identity.cluster_keys().cluster_key.clone())
    }

    /// Returns the key that encrypts the keys of routes' certificates. A cluster without a CA has no key in common, so each master
    /// uses its own, and another leader begins with a new local CA.
    pub(crate) fn certificates_key(&self, state: &State) -> Option<ClusterKey> {
        let own = || self.own_key.get_or_init(|| self.read_or_create_own_key()).clone();
        self.cluster_key().or_else(|| state.trust.authority.is_none().then(own))
    }

    fn read_or_create_own_key(&self) -> ClusterKey {
        let new = ClusterKey::generate();
        let Some(dir) = self.dir.get() else { return new };
        if let Ok(Some(stored)) = key_file::read(&dir.join(OWN_KEY_FILE), OWN_KEY_LABEL) {
            return stored;
        }
        if let Err(error) = write_file(dir, OWN_KEY_FILE, OWN_KEY_LABEL, &new) {
            tracing::warn!(%error, "the local CA will be replaced when this master restarts");
        }
        new
    }

    /// Resolves when this master has another certificate than at the last call.
    pub(crate) fn watch_renewals(&self) -> watch::Receiver<u64> {
        self.renewed.subscribe()
    }

    /// Creates the keys of a new cluster.
    pub fn create(&self) -> Result<(), KeysError> {
        self.store(new_cluster_keys()?, &NodeKey::generate())
    }

    /// Returns the CA that this master proposes for a cluster that has none. Its keys are on disk and not used yet: another
    /// leader may record another CA before.
    pub(crate) fn propose_authority(&self) -> Result<AuthorityRecord, KeysError> {
        let mut proposed = self.proposed();
        if let Some(keys) = &*proposed {
            return Ok(keys.authority.clone());
        }
        let keys = new_cluster_keys()?;
        if let Some(dir) = self.dir.get() {
            write_file(dir, PROPOSED_FILE, EXPORT_LABEL, &keys)?;
        }
        Ok(proposed.insert(keys).authority.clone())
    }

    /// Uses the keys of the proposed CA from now on if it is the one that the state has, and forgets them otherwise.
    pub(crate) fn on_recorded(&self, authority: &AuthorityRecord) -> Result<(), KeysError> {
        let mut proposed = self.proposed();
        let Some(keys) = &*proposed else { return Ok(()) };
        if keys.authority.key == authority.key && self.identity().is_none() {
            self.store(keys.clone(), &NodeKey::generate())?;
        }
        *proposed = None;
        if let Some(dir) = self.dir.get() {
            let path = dir.join(PROPOSED_FILE);
            fs::remove_file(&path).map_err(|source| KeysError::File { path, source })?;
        }
        Ok(())
    }

    /// Uses these keys of the cluster from now on, and the key `node_key` for this master.
    pub fn store(&self, cluster: ClusterKeys, node_key: &NodeKey) -> Result<(), KeysError> {
        let mode = if self.mode == TlsMode::Off { TlsMode::Prefer } else { self.mode };
        self.replace(StoredKeys { cluster, node_key: node_key.to_pkcs8(), mode })
    }

    /// Uses the CA that the replicated state has from now on.
    pub(crate) fn adopt(&self, authority: AuthorityRecord) -> Result<(), KeysError> {
        let Some(identity) = self.identity() else { return Ok(()) };
        let mut stored = identity.stored.clone();
        stored.cluster.authority = authority;
        // Checked before the old one is replaced on disk.
        CertificateAuthority::open(stored.cluster.authority.clone(), &stored.cluster.cluster_key)?;
        self.replace(stored)
    }

    fn replace(&self, stored: StoredKeys) -> Result<(), KeysError> {
        if let Some(dir) = self.dir.get() {
            write(dir, &stored)?;
        }
        self.activate(stored)
    }

    fn activate(&self, stored: StoredKeys) -> Result<(), KeysError> {
        let number = self.number.load(Ordering::Relaxed);
        let identity = MasterIdentity::new(stored, number, &self.hosts, clock::now())?;
        self.identity.store(Some(Arc::new(identity)));
        self.renewed.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Issues a new certificate for this master.
    pub(crate) fn renew(&self) -> Result<(), KeysError> {
        self.identity().map_or(Ok(()), |identity| self.activate(identity.stored.clone()))
    }

    /// Gives a master that joins as new a key of its own. Another master may be known by the one in this directory.
    pub(crate) fn replace_node_key(&self) -> Result<(), KeysError> {
        let keys = self.identity().map(|identity| identity.cluster_keys().clone());
        keys.map_or(Ok(()), |keys| self.store(keys, &NodeKey::generate()))
    }

    /// Sets the number of this master in the replicated group.
    pub fn set_number(&self, number: u64) -> Result<(), KeysError> {
        self.number.store(number, Ordering::Relaxed);
        self.renew()
    }

    /// Returns the id and the certificate of the CA with which others are judged: the newer one of that in the replicated state
    /// and that of this master. The state may be behind after a start.
    pub fn root(&self, state: &State) -> Option<(KeyId, Vec<u8>)> {
        let identity = self.identity();
        let own = identity.as_ref().map(|identity| identity.authority.record());
        let newest = match (own, &state.trust.authority) {
            (Some(own), Some(replicated)) if !own.follows(replicated) => replicated,
            (Some(own), _) => own,
            (None, replicated) => replicated.as_ref()?,
        };
        Some((newest.key, newest.certificate.clone()))
    }

    /// Returns the id of the CA with which others are judged.
    pub fn authority(&self, state: &State) -> Option<KeyId> {
        self.root(state).map(|(authority, _)| authority)
    }

    /// Returns the settings for connections to other masters; `None` if they have no TLS.
    pub(crate) fn client_config(&self, state: &State) -> Result<Option<Arc<ClientConfig>>, IdentityError> {
        let identity = self.identity().filter(|_| self.mode != TlsMode::Off);
        let (Some(identity), Some((_, root))) = (identity, self.root(state)) else { return Ok(None) };
        let keys = state.trust.master_keys.values().copied().collect();
        let masters = TrustedMasters { roots: vec![root], authority: None, keys };
        identity.credentials.client_config(masters).map(Some)
    }

    /// Returns whether this master can neither use TLS nor do without it.
    pub fn lacks_keys(&self, options: &MasterOptions) -> bool {
        self.is_required() && self.identity().is_none() && options.join_token.is_none()
    }

    /// Returns whether connections without TLS are refused.
    pub fn is_required(&self) -> bool {
        self.mode == TlsMode::Require
    }

    /// Returns whether a request that is refused now is logged, and takes note of it.
    pub(crate) fn may_log_refusal(&self, now: Timestamp) -> bool {
        let last = self.refusal_logged_at.load(Ordering::Relaxed);
        let is_due = now.millis().abs_diff(last) >= REFUSAL_LOG_MILLIS;
        if is_due {
            self.refusal_logged_at.store(now.millis(), Ordering::Relaxed);
        }
        is_due
    }

    /// Takes note of when the certificate of a member ends, and of which CA that of a master is. `root` is that with which
    /// it was read.
    pub(crate) fn on_presented(&self, certificate: &PresentedCertificate, caller: Caller, root: &[u8]) {
        let is_member = matches!(caller, Caller::Master(_) | Caller::Agent(_));
        let Some((_, expires_at)) = certificate.certified.filter(|_| is_member) else { return };
        self.on_issued(certificate.key, expires_at);
        if let Caller::Master(id) = caller {
            self.presented().authorities.insert(MasterId(id), root.to_vec());
        }
    }

    /// Returns whether a master may still have a certificate of an earlier CA. Each one presents its new certificate to the
    /// others.
    pub fn is_rotating(&self, state: &State) -> bool {
        let Some(authority) = &state.trust.authority else { return false };
        let (own, presented) = (MasterId(self.number.load(Ordering::Relaxed)), self.presented());
        let has_new = |id: &MasterId| presented.authorities.get(id) == Some(&authority.certificate);
        self.identity().is_some_and(|identity| identity.authority.record().key != authority.key)
            || state.trust.master_keys.keys().any(|id| *id != own && !has_new(id))
    }

    /// Takes note of when the certificate of this key ends.
    pub(crate) fn on_issued(&self, key: KeyId, expires_at: Timestamp) {
        let mut presented = self.presented();
        // These are left over from agents that are gone.
        if presented.expiries.len() > 2 * AGENT_CONNECTIONS_MAX {
            presented.expiries.clear();
        }
        presented.expiries.insert(key, expires_at);
    }

    /// Takes note of the key of a member of the replicated group, which the leader records in the state.
    pub(crate) fn on_master(&self, id: u64, key: CertifiedKey) {
        self.presented().masters.insert(MasterId(id), key);
    }

    /// Returns the keys that masters have proved to have since the last change of the CA, this one included.
    pub fn master_keys(&self, state: &State) -> BTreeMap<MasterId, KeyId> {
        let (authority, presented) = (self.authority(state), self.presented().masters.clone());
        let current = presented.into_iter().filter(|(_, certified)| Some(certified.authority) == authority);
        let mut keys: BTreeMap<_, _> = current.map(|(id, certified)| (id, certified.key)).collect();
        if let Some(identity) = self.identity() {
            keys.insert(MasterId(self.number.load(Ordering::Relaxed)), identity.key);
        }
        keys
    }

    /// Returns for how many days the certificate of each key is still valid, as far as this master has seen them.
    pub fn days_left(&self, now: Timestamp) -> BTreeMap<KeyId, u64> {
        let mut expiries = self.presented().expiries.clone();
        if let Some(identity) = self.identity() {
            expiries.insert(identity.key, identity.certificate.expires_at);
        }
        let days = |expires_at: Timestamp| expires_at.millis_since(now) / DAY_MILLIS;
        expiries.into_iter().map(|(key, expires_at)| (key, days(expires_at))).collect()
    }

    /// Returns for how many days the certificate of this master is still valid; `None` without a CA.
    pub fn own_days_left(&self, now: Timestamp) -> Option<u64> {
        self.identity().map(|identity| identity.certificate.expires_at.millis_since(now) / DAY_MILLIS)
    }

    fn proposed(&self) -> MutexGuard<'_, Option<ClusterKeys>> {
        self.proposed.lock()
    }

    fn presented(&self) -> MutexGuard<'_, PresentedCertificates> {
        self.presented.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Browsers and Prometheus compare the name that they ask for with those in the certificate.
    #[test]
    fn a_certificate_has_the_names_by_which_clients_may_ask() {
        let options = MasterOptions {
            advertised_http: "10.0.0.1:8080".to_owned(),
            allowed_hosts: vec!["gantry.example.com".to_owned(), "*".to_owned()],
            ..MasterOptions::on_free_ports("m1")
        };
        let hosts = hosts_of(&options);
        for host in ["10.0.0.1", "localhost", "metronome.mesos", "gantry.example.com", MACHINE_NAME.as_str()]
        {
            assert!(hosts.iter().any(|known| known == host), "{host} is not in {hosts:?}");
        }
        assert!(!hosts.iter().any(|host| host == "*"));
    }

    #[test]
    fn a_master_remembers_the_mode_with_which_it_was_last_started() {
        let dir = tempfile::tempdir().unwrap();
        let start = |mode| {
            let tls = MasterTls::new(&MasterOptions { tls: mode, ..MasterOptions::on_free_ports("m1") });
            tls.load(dir.path()).unwrap();
            tls
        };
        start(TlsMode::Prefer).create().unwrap();
        assert_eq!(stored_mode(dir.path()).unwrap(), Some(TlsMode::Prefer));
        for (given, remembered) in [
            (TlsMode::Require, TlsMode::Require),
            (TlsMode::Off, TlsMode::Require),
            (TlsMode::Prefer, TlsMode::Prefer),
        ] {
            assert!(start(given).identity().is_some());
            assert_eq!(stored_mode(dir.path()).unwrap(), Some(remembered), "after {given:?}");
        }
    }

    /// A leader that was replaced before its CA was recorded would keep a cluster key that opens no other CA.
    #[test]
    fn the_keys_of_a_new_ca_are_used_once_the_state_has_it() {
        for is_accepted in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let start = || {
                let tls = MasterTls::new(&MasterOptions::on_free_ports("m1"));
                tls.load(dir.path()).unwrap();
                tls
            };
            let own = start().propose_authority().unwrap();
            let master = start();
            assert!(master.identity().is_none());
            assert_eq!(master.propose_authority().unwrap(), own, "the first command may still be applied");
            let other = new_cluster_keys().unwrap().authority;
            master.on_recorded(if is_accepted { &own } else { &other }).unwrap();
            let used = start().identity().map(|identity| identity.authority.record().clone());
            assert_eq!(used, is_accepted.then_some(own));
            assert!(!dir.path().join(PROPOSED_FILE).exists());
        }
    }

    #[test]
    fn refused_requests_do_not_fill_the_log() {
        let tls = MasterTls::new(&MasterOptions::on_free_ports("m1"));
        let is_logged = |millis| tls.may_log_refusal(Timestamp::from_millis(millis));
        assert_eq!([5_000, 5_999, 6_000, 100].map(is_logged), [true, false, true, true]);
    }
}
