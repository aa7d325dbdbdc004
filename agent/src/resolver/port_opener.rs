//! Opens port 53: alone, or together with another process of the cluster, and with Docker's help if the agent is not root.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use dns::resolver::{ServedCluster, cluster_at};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::Pid;
use tokio::net::{TcpListener, UdpSocket};

use crate::runtimes::docker::BindHelper;
use crate::standby::shared_sockets;

/// The only port that `resolv.conf` supports.
pub(super) const PORT: u16 = 53;

/// The sockets at which tasks ask: UDP and TCP.
pub(super) type ResolverSockets = (UdpSocket, TcpListener);

/// With whose rights an agent may open the port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PortAccess {
    /// Only with its own.
    Own,
    /// Also with those of the Engine at this socket (`None`: the usual one), whose containers can have the machine's network.
    ThroughDocker(Option<PathBuf>),
}

/// How sockets are bound.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Binding {
    Alone,
    /// To an address that the machine will have later. Podman's bridge exists only while containers use it.
    Absent,
    /// Beside those that another process has offered.
    Shared,
}

/// Opens the port on one address or more. If it needs Docker's helper, it keeps that until it is dropped.
pub(super) struct PortOpener {
    access: PortAccess,
    helper: Option<BindHelper>,
}

impl PortOpener {
    pub(super) fn new(access: PortAccess) -> Self {
        Self { access, helper: None }
    }

    /// Opens the port of an address. If the process `holder` has the port, both share it: for a moment if that is the standby
    /// process of this agent, from then on if it is this process, with another agent.
    pub(super) async fn bind_or_join(
        &mut self,
        ip: IpAddr,
        holder: Option<Pid>,
    ) -> io::Result<ResolverSockets> {
        match self.open(ip, Binding::Alone).await {
            Err(taken) if holder.is_some() && taken.kind() == io::ErrorKind::AddrInUse => {
                self.join(ip, holder).await.map_err(|_| taken)
            }
            bound => bound,
        }
    }

    /// Opens the port of an address that the agents of this cluster share.
    pub(super) async fn bind_shared(
        &mut self,
        ip: IpAddr,
        cluster: &ServedCluster,
    ) -> io::Result<ResolverSockets> {
        let is_present = dns::has_address(ip);
        match self.open(ip, if is_present { Binding::Alone } else { Binding::Absent }).await {
            Ok((udp, tcp)) => {
                // If agents of different clusters start at the same time, one of them gets the port.
                shared_sockets::offer(&udp, &tcp)?;
                Ok((udp, tcp))
            }
            Err(taken) if is_present && taken.kind() == io::ErrorKind::AddrInUse => {
                match cluster_at(SocketAddr::new(ip, PORT), &cluster.domain).await {
                    Ok(Some(id)) if id == cluster.id => self.join(ip, None).await,
                    _ => Err(taken),
                }
            }
            Err(error) => Err(error),
        }
    }

    async fn join(&mut self, ip: IpAddr, holder: Option<Pid>) -> io::Result<ResolverSockets> {
        // It may read what all processes of the machine have open.
        let joining = system::tasks::spawn_blocking(move || shared_sockets::join((ip, PORT).into(), holder));
        match joining.await.map_err(io::Error::other)? {
            Err(denied) if Errno::from_io_error(&denied) == Some(Errno::ACCESS) => {
                self.open(ip, Binding::Shared).await
            }
            joined => joined,
        }
    }

    async fn open(&mut self, ip: IpAddr, binding: Binding) -> io::Result<ResolverSockets> {
        let udp = self.bound_socket(ip, SocketType::DGRAM, binding).await?;
        let tcp = self.bound_socket(ip, SocketType::STREAM, binding).await?;
        net::listen(&tcp, libc::SOMAXCONN)?;
        Ok((UdpSocket::from_std(udp.into())?, TcpListener::from_std(tcp.into())?))
    }

    async fn bound_socket(&mut self, ip: IpAddr, kind: SocketType, binding: Binding) -> io::Result<OwnedFd> {
        let family = if ip.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
        match binding {
            Binding::Alone => {}
            Binding::Absent => sockopt::set_ip_freebind(&socket, true)?,
            Binding::Shared => sockopt::set_socket_reuseport(&socket, true)?,
        }

        let address = SocketAddr::new(ip, PORT);
        let bound = net::bind(&socket, &address);
        let (Err(Errno::ACCESS), PortAccess::ThroughDocker(engine)) = (bound, &self.access) else {
            return Ok(bound.map(|()| socket)?);
        };
        // The kernel asks for the rights first. A port that stays taken must not cost a container at each attempt.
        if binding != Binding::Shared && kind == SocketType::DGRAM && shared_sockets::is_open(address) {
            return Err(Errno::ADDRINUSE.into());
        }
        let helper = match &mut self.helper {
            Some(helper) => helper,
            None => {
                self.helper.insert(BindHelper::start(engine.as_deref()).await.map_err(not_through_docker)?)
            }
        };
        helper.bind(socket.as_fd(), address)?;
        Ok(socket)
    }
}

fn not_through_docker(error: io::Error) -> io::Error {
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!("it needs root, and Docker has not opened it: {error}"),
    )
}
