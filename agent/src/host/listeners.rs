//! Finds the ports on which programs of this machine listen.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};

/// `TCP_LISTEN`, as the kernel's tables write it.
const LISTENING: &str = "0A";

/// Returns the ports of TCP listeners and of UDP sockets, at any address. A trial `bind` could take a port from a starting task.
pub(crate) fn listening_ports() -> BTreeSet<u16> {
    let rows = |table: &str| {
        let file = File::open(format!("/proc/net/{table}"));
        file.into_iter().flat_map(|file| BufReader::new(file).lines().map_while(Result::ok).skip(1))
    };
    // Listeners come before the connections, of which there may be very many.
    let listeners = |table| rows(table).take_while(|row| row.split_whitespace().nth(3) == Some(LISTENING));
    let sockets = listeners("tcp").chain(listeners("tcp6")).chain(rows("udp")).chain(rows("udp6"));
    sockets
        .filter_map(|row| u16::from_str_radix(row.split_whitespace().nth(1)?.rsplit(':').next()?, 16).ok())
        .collect()
}
