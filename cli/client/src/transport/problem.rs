//! Why no connection to a master comes about, and what to do then.

use std::io::{self, ErrorKind};

use identity::tls::is_unknown_master;
use tokio_rustls::rustls;

/// Why no connection to a master comes about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionProblem {
    /// The machine answers, and no program listens at the address.
    Refused,
    /// The machine does not answer, or the network does not lead to it.
    Unreachable,
    /// The host name has no address.
    UnknownName,
    /// The server does not speak TLS.
    WithoutTls,
    /// There is no Unix socket with this path.
    NoSocket,
    /// The user may not use the Unix socket.
    Forbidden,
    /// The server has no certificate of a CA that the user trusts. It may be a master of another cluster.
    Untrusted,
    /// `ssh` could not log in, or could not reach the master from its machine.
    Ssh,
}

impl ConnectionProblem {
    /// Returns the problem that an error of a connection attempt shows.
    pub(super) fn of(error: &io::Error) -> Self {
        let tls = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        match error.kind() {
            _ if matches!(tls, Some(rustls::Error::InvalidMessage(_))) => Self::WithoutTls,
            _ if is_unknown_master(error) => Self::Untrusted,
            ErrorKind::ConnectionRefused => Self::Refused,
            ErrorKind::NotFound => Self::NoSocket,
            ErrorKind::PermissionDenied => Self::Forbidden,
            _ => Self::Unreachable,
        }
    }

    /// Returns why a master has not answered. Without a problem there was a connection.
    pub fn reason(problem: Option<Self>) -> &'static str {
        match problem {
            None => "it accepted the request and did not answer",
            Some(Self::Refused) => "connection refused",
            Some(Self::Unreachable) => "not reachable",
            Some(Self::UnknownName) => "unknown host name",
            Some(Self::WithoutTls) => "it does not speak TLS",
            Some(Self::NoSocket) => "there is no such socket",
            Some(Self::Forbidden) => "permission denied",
            Some(Self::Ssh) => "not reachable over SSH",
            Some(Self::Untrusted) => "not a master of a cluster that you trust",
        }
    }

    /// Returns what to do then.
    pub fn advice(problem: Option<Self>) -> &'static str {
        match problem {
            None => "its log may say why, and --master names another master",
            Some(Self::Refused | Self::NoSocket) => {
                "is it running? (to use an installed master on this machine, run with sudo, and `journalctl -u gantry-master` \
                 says why it has stopped; `sudo $(command -v clusterctl) env` prints its address; `clusterctl dev` starts one to try things out; \
                 --master or CLUSTERCTL_MASTER name another)"
            }
            Some(Self::Unreachable) => {
                "is its machine on, and does a firewall let you through? --master or CLUSTERCTL_MASTER name another"
            }
            Some(Self::UnknownName) => {
                "correct the name in --master or CLUSTERCTL_MASTER, or write its IP address"
            }
            Some(Self::Ssh) => {
                "check that `ssh` logs in to its machine, that sshd has AllowTcpForwarding on, and that the master runs"
            }
            Some(Self::WithoutTls) => "write http:// in place of https://",
            Some(Self::Forbidden) => {
                "only root and the user of the master may use its socket; others name its address with --master"
            }
            Some(Self::Untrusted) => {
                "if it is the right cluster, `clusterctl ca trust URL --fingerprint F` changes that, with the F of `clusterctl \
                 ca show` on the machine of a master. For other clients, `clusterctl env` there prints the CA's file"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    use identity::TrustedMasters;
    use identity::tls::anonymous_client_config;

    use super::*;
    use crate::{MasterAddress, RequestError, RestRequest, blocking};

    #[test]
    fn a_failed_connection_has_its_cause() {
        let plain = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = plain.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in plain.incoming().flatten() {
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n");
            }
        });
        for (master, expected) in [
            ("http://127.0.0.1:1".to_owned(), Some(ConnectionProblem::Refused)),
            ("unix:/missing/rest.sock".to_owned(), Some(ConnectionProblem::NoSocket)),
            (format!("https://{address}"), Some(ConnectionProblem::WithoutTls)),
            (format!("http://{address}"), None),
        ] {
            let mut address = MasterAddress::parse(&master).unwrap();
            address.tls = Some(anonymous_client_config(TrustedMasters::default()).unwrap().into());
            match blocking::send(&address, &RestRequest::get("/ping", "*/*"), Duration::from_secs(60)) {
                Err(RequestError::NotConnected(problem, _)) => {
                    assert_eq!(Some(problem), expected, "{master}")
                }
                sent => {
                    assert!(expected.is_none() && matches!(sent, Err(RequestError::Broken(_))), "{sent:?}")
                }
            }
        }
    }
}
