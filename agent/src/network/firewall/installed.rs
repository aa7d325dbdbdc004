//! Writes the firewall's table into the kernel. All calls block.
//!
//! `nft` writes the chains, which seldom change. Elements change with every task, and go over netlink: that takes microseconds,
//! and `nft` finds no control group where cgroup v1 and v2 are both mounted. The numbers are those of
//! `linux/netfilter/nf_tables.h`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;

use feed::{NetworkRow, NetworkRows};
use rustix::net::netlink::NETFILTER;
use spec::wire::network::Ipv4Net;
use system::netlink::{self, NESTED, attribute};

use super::FirewallInputs;
use super::chains::ChainInputs;
use super::elements::{self, Element};
use crate::host::programs::run;
use crate::network::netfilter;

/// Kinds of messages.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const ADD_ELEMENTS: u16 = 10 << 8 | 12;
const DELETE_ELEMENTS: u16 = 10 << 8 | 14;
/// What the messages of a batch begin with: the subsystem of nftables, or the family `inet`.
const BATCH_HEADER: [u8; 4] = [0, 0, 0, 10];
const INET: u8 = 1;
/// The length of an attribute has 16 bits.
const ELEMENTS_PER_MESSAGE: usize = 1000;
/// The sets that a new agent empties. It keeps `groups`, since it learns those of containers only when Docker answers, and the
/// kernel never uses the id of a control group again.
const REPLACED_SETS: [&str; 5] = ["closed", "published", "bridged", "allowed", "open_to_all"];

/// Returns the number of rules in the table with this name; 0 if there is none.
pub(super) fn count_rules(name: &str) -> io::Result<usize> {
    netfilter::count_rules_in(INET, name)
}

/// The table of one agent.
pub(super) struct InstalledTable {
    name: String,
    /// Whether it has the rules about outsiders.
    is_server: bool,
    /// It stays open, because closing it waits until the kernel has freed deleted elements.
    socket: Option<OwnedFd>,
    /// `None` if the kernel has nothing, or nobody knows what.
    contents: Option<TableContents>,
}

struct TableContents {
    chains: ChainInputs,
    rule_count: usize,
    knows_sockets: bool,
    of_tasks: BTreeSet<Element>,
    network: NetworkRows,
}

impl InstalledTable {
    pub(super) fn new(name: String, is_server: bool) -> Self {
        Self { name, is_server, socket: None, contents: None }
    }

    /// Has the next update write everything, if another program has flushed the rules.
    pub(super) fn forget_if_changed(&mut self) {
        self.contents.take_if(|contents| count_rules(&self.name).ok() != Some(contents.rule_count));
    }

    /// Applies what differs from the last inputs.
    pub(super) fn update(&mut self, inputs: &FirewallInputs) -> io::Result<()> {
        // A table that is gone fails the first attempt, and is written anew by the second.
        let had_contents = self.contents.is_some();
        self.try_update(inputs)
            .or_else(|error| if had_contents { self.try_update(inputs) } else { Err(error) })
    }

    fn try_update(&mut self, inputs: &FirewallInputs) -> io::Result<()> {
        let before = self.contents.take();
        let is_same_network = |it: &&TableContents| it.network.0.ptr_eq(&inputs.network.0);
        let pool = match before.as_ref().filter(is_same_network) {
            Some(before) if before.chains.pool.is_some() => before.chains.pool,
            _ => inputs.network.excerpt([]).map(|table| table.settings.pool),
        };
        let chains = ChainInputs {
            outsiders: if self.is_server { inputs.table.clone() } else { None },
            pool: if inputs.table.is_some() { pool } else { None },
        };
        if chains.outsiders.is_none() && chains.pool.is_none() {
            if count_rules(&self.name).is_ok_and(|count| count > 0) {
                run("nft", &["delete", "table", "inet", &self.name], "")?;
            }
            return Ok(());
        }

        let (knows_sockets, rule_count) = match &before {
            Some(before) if before.chains == chains => (before.knows_sockets, before.rule_count),
            _ => (self.write_chains(&chains)?, count_rules(&self.name)?),
        };
        let mut of_tasks = elements::of_tasks(&self.name, &inputs.tasks);
        of_tasks.retain(|element| knows_sockets || !matches!(element, Element::Groups(..)));
        let name = self.name.clone();
        let mut batch = Batch::new(&name);
        match &before {
            Some(before) => {
                batch.change(&before.of_tasks, &of_tasks);
                let changed = before.network.changes(&inputs.network).filter_map(NetworkRow::address);
                let changed = BTreeSet::from_iter(changed.map(Ipv4Net::from));
                if !changed.is_empty() {
                    let [old, new] = [&before.network, &inputs.network].map(|rows| {
                        elements::of_containers(&self.name, rows.excerpt(changed.iter().copied()))
                    });
                    batch.change(&old, &new);
                }
            }
            None => {
                REPLACED_SETS.iter().for_each(|set| batch.empty(set));
                batch.change(&BTreeSet::new(), &of_tasks);
                batch.change(&BTreeSet::new(), &elements::of_containers(&self.name, inputs.network.whole()));
            }
        }
        self.commit(batch)?;
        let network = inputs.network.clone();
        self.contents = Some(TableContents { chains, rule_count, knows_sockets, of_tasks, network });
        Ok(())
    }

    /// Returns whether the kernel has taken the rules about sockets.
    fn write_chains(&self, chains: &ChainInputs) -> io::Result<bool> {
        if run("nft", &["-f", "-"], &chains.script(&self.name, true)).is_ok() {
            return Ok(true);
        }
        run("nft", &["-f", "-"], &chains.script(&self.name, false)).map(|_| false)
    }

    fn commit(&mut self, batch: Batch<'_>) -> io::Result<()> {
        if batch.bodies.is_empty() {
            return Ok(());
        }
        let mut bytes = netlink::message(BATCH_BEGIN, 0, &BATCH_HEADER);
        for (position, (kind, body)) in batch.bodies.iter().enumerate() {
            // The kernel answers each message that fails, and else only this one.
            let ack = if position + 1 == batch.bodies.len() { libc::NLM_F_ACK } else { 0 };
            let create = if *kind == ADD_ELEMENTS { libc::NLM_F_CREATE } else { 0 };
            bytes.extend(netlink::message(*kind, ack | create, body));
        }
        bytes.extend(netlink::message(BATCH_END, 0, &BATCH_HEADER));

        // After a failure the socket may have further answers, so it is not used again.
        let socket = self.socket.take().map_or_else(|| netlink::open(Some(NETFILTER)), Ok)?;
        rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, bytes.len().max(1 << 16))?;
        netlink::exchange(&socket, &bytes, |_| ())?;
        self.socket = Some(socket);
        Ok(())
    }
}

/// Changes of elements that the kernel makes all at once, or not at all.
struct Batch<'a> {
    table: &'a str,
    /// The kind and the body of each message.
    bodies: Vec<(u16, Vec<u8>)>,
}

impl<'a> Batch<'a> {
    fn new(table: &'a str) -> Self {
        Self { table, bodies: Vec::new() }
    }

    fn about(&self, set: &str) -> Vec<u8> {
        let name = |kind, text: &str| attribute(kind, format!("{text}\0").as_bytes());
        [vec![INET, 0, 0, 0], name(1, self.table), name(2, set)].concat()
    }

    /// A deletion without elements takes all.
    fn empty(&mut self, set: &str) {
        self.bodies.push((DELETE_ELEMENTS, self.about(set)));
    }

    fn change(&mut self, before: &BTreeSet<Element>, after: &BTreeSet<Element>) {
        self.list(DELETE_ELEMENTS, before.difference(after));
        self.list(ADD_ELEMENTS, after.difference(before));
    }

    fn list<'e>(&mut self, kind: u16, elements: impl Iterator<Item = &'e Element>) {
        let mut by_set: BTreeMap<&str, Vec<Vec<u8>>> = BTreeMap::new();
        for element in elements {
            let (set, key, value) = element.encode();
            let mut parts = attribute(1 | NESTED, &attribute(1, &key));
            if let Some(value) = value.filter(|_| kind == ADD_ELEMENTS) {
                parts.extend(attribute(2 | NESTED, &attribute(1, &value)));
            }
            by_set.entry(set).or_default().push(attribute(1 | NESTED, &parts));
        }
        for (set, encoded) in by_set {
            for chunk in encoded.chunks(ELEMENTS_PER_MESSAGE) {
                self.bodies.push((kind, [self.about(set), attribute(3 | NESTED, &chunk.concat())].concat()));
            }
        }
    }
}
