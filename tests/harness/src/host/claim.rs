//! Claims on names, by which tests share out what a machine has only once: ports, a folder, the name of an image.
//!
//! A claim is a Unix socket with an abstract address. The kernel gives each address to one socket at a time, whichever process,
//! checkout or run of the tests asks, and frees it when its process ends, also by SIGKILL. Like ports, these addresses belong to a
//! network namespace.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::stop;

/// A name that nobody else has until this is dropped.
#[derive(Debug)]
pub struct Claim {
    _socket: UnixDatagram,
}

impl Claim {
    /// Claims a name of up to 90 bytes. Returns `None` if someone has it.
    pub fn try_new(name: &str) -> anyhow::Result<Option<Self>> {
        let address = SocketAddr::from_abstract_name(format!("gantry-test/{name}"))?;
        match UnixDatagram::bind_addr(&address) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot claim {name}")),
        }
    }

    /// Claims a name, and first waits for as long as someone else has it.
    pub fn wait_for(name: &str) -> anyhow::Result<Self> {
        loop {
            if let Some(claim) = Self::try_new(name)? {
                return Ok(claim);
            }
            ensure!(!stop::requested(), "asked to stop while another run has {name}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_holder_at_a_time() {
        let name = format!("name-{}", std::process::id());
        let first = Claim::wait_for(&name).unwrap();
        assert!(Claim::try_new(&name).unwrap().is_none());
        assert!(Claim::try_new(&format!("other-{name}")).unwrap().is_some());

        drop(first);
        let _second = Claim::wait_for(&name).unwrap();
        assert!(Claim::try_new(&name).unwrap().is_none());
    }
}
