//! Binds sockets to a port below 1024 for an agent that is not root, but may use Docker.
//!
//! The agent starts its own program in a container in the machine's network, with the capability for such ports. That helper connects
//! to an abstract Unix socket of the agent. The agent sends it a socket with an address, and the helper binds the socket and answers
//! with an error number. The socket stays the agent's, so the container is removed a moment later, and no traffic passes through it.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixStream};
use std::path::Path;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::StartContainerOptions;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use tokio::net::UnixListener;
use tokio::time::timeout;

use super::empty_image::EmptyImage;
use super::{container, network};

/// The subcommand of the helper.
const VERB: &str = "bind-helper";
const REPOSITORY: &str = "gantry-bind-helper";
/// Where the container has the program.
const PROGRAM: &str = "/clusterctl";
/// What a program needs that is linked dynamically.
const LIBRARIES: [&str; 4] = ["/lib", "/lib64", "/usr/lib", "/usr/lib64"];
/// Time for the container to start, and for an answer of the helper.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// More than the text of any address.
const REQUEST_BYTES_MAX: usize = 128;

/// A running helper. Dropping it removes its container.
#[derive(Debug)]
pub(crate) struct BindHelper {
    connection: UnixStream,
    _container: HelperContainer,
}

#[derive(Debug)]
struct HelperContainer(EmptyImage);

impl Drop for HelperContainer {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.0.clone().remove());
        }
    }
}

impl BindHelper {
    /// Starts the helper in the Engine at `socket` (`None`: the usual one).
    pub(crate) async fn start(socket: Option<&Path>) -> io::Result<Self> {
        let starting = async {
            let container = HelperContainer(EmptyImage::import(socket, REPOSITORY).await?);
            let EmptyImage { api, image, container: name } = &container.0;
            let listener = net::UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(name)?)?;
            listener.set_nonblocking(true)?;
            let listener = UnixListener::from_std(listener)?;

            container::try_create(api, name, create_body(image, name)?).await.map_err(io::Error::other)?;
            api.start_container(name, None::<StartContainerOptions>).await.map_err(io::Error::other)?;
            Ok(Self { connection: accept_root(&listener).await?, _container: container })
        };
        timeout(START_TIMEOUT, starting)
            .await
            .map_err(|_| io::Error::other("its container has not started"))?
    }

    /// Binds a socket. The helper answers at once, so this blocks.
    pub(crate) fn bind(&mut self, socket: BorrowedFd<'_>, address: SocketAddr) -> io::Result<()> {
        request_bind(&mut self.connection, socket, address)
    }
}

fn create_body(image: &str, socket_name: &str) -> io::Result<ContainerCreateBody> {
    let mount = |source: String, target: &str| Mount {
        typ: Some(MountType::BIND),
        source: Some(source),
        target: Some(target.to_owned()),
        read_only: Some(true),
        ..Mount::default()
    };
    let mut mounts = vec![mount(std::env::current_exe()?.display().to_string(), PROGRAM)];
    if !cfg!(target_feature = "crt-static") {
        let present = LIBRARIES.into_iter().filter(|dir| Path::new(dir).exists());
        mounts.extend(present.map(|dir| mount(dir.to_owned(), dir)));
    }
    let texts = |words: &[&str]| Some(words.iter().map(|word| (*word).to_owned()).collect());
    let host_config = HostConfig {
        mounts: Some(mounts),
        network_mode: Some(network::HOST.to_owned()),
        // The capability has to count in the machine's user namespace.
        userns_mode: Some("host".to_owned()),
        cap_drop: texts(&["ALL"]),
        // The program may be executable only for its owner.
        cap_add: texts(&["NET_BIND_SERVICE", "DAC_OVERRIDE"]),
        security_opt: texts(&["label=disable"]),
        auto_remove: Some(true),
        ..HostConfig::default()
    };
    Ok(ContainerCreateBody {
        image: Some(image.to_owned()),
        cmd: texts(&[PROGRAM, VERB, socket_name]),
        host_config: Some(host_config),
        ..ContainerCreateBody::default()
    })
}

/// Waits for the helper. Any user can connect to an abstract socket, and could read the queries of tasks from the sockets that it gets.
async fn accept_root(listener: &UnixListener) -> io::Result<UnixStream> {
    loop {
        let (stream, _) = listener.accept().await?;
        if stream.peer_cred()?.uid() == 0 {
            let stream = stream.into_std()?;
            stream.set_nonblocking(false)?;
            stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
            return Ok(stream);
        }
    }
}

fn request_bind(connection: &mut UnixStream, socket: BorrowedFd<'_>, address: SocketAddr) -> io::Result<()> {
    let (mut space, sockets) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [socket]);
    let mut attached = SendAncillaryBuffer::new(&mut space);
    attached.push(SendAncillaryMessage::ScmRights(&sockets));
    let text = address.to_string();
    rustix::net::sendmsg(&*connection, &[IoSlice::new(text.as_bytes())], &mut attached, SendFlags::NOSIGNAL)?;

    let mut answer = [0; 4];
    connection.read_exact(&mut answer)?;
    match i32::from_ne_bytes(answer) {
        0 => Ok(()),
        number => Err(io::Error::from_raw_os_error(number)),
    }
}

/// Runs as the helper: binds the sockets that the agent sends, until the agent closes the connection.
pub fn run_bind_helper(socket_name: &str) -> io::Result<()> {
    answer_requests(UnixStream::connect_addr(&net::SocketAddr::from_abstract_name(socket_name)?)?)
}

fn answer_requests(mut connection: UnixStream) -> io::Result<()> {
    loop {
        let (mut text, mut space) =
            ([0; REQUEST_BYTES_MAX], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
        let mut attached = RecvAncillaryBuffer::new(&mut space);
        let received = rustix::net::recvmsg(
            &connection,
            &mut [IoSliceMut::new(&mut text)],
            &mut attached,
            RecvFlags::empty(),
        )?;
        let Some(RecvAncillaryMessage::ScmRights(mut sockets)) = attached.drain().next() else {
            return Ok(());
        };
        let socket = sockets.next().ok_or(io::ErrorKind::InvalidInput)?;
        let address: SocketAddr =
            String::from_utf8_lossy(&text[..received.bytes]).parse().map_err(io::Error::other)?;

        let number = rustix::net::bind(&socket, &address).map_or_else(|error| error.raw_os_error(), |()| 0);
        // A socket that the agent closes must free its port.
        drop(socket);
        connection.write_all(&number.to_ne_bytes())?;
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::AsFd;

    use rustix::net::{AddressFamily, SocketType};

    use super::*;

    #[test]
    fn the_helper_binds_the_sockets_of_the_agent_and_passes_errors_on() {
        let (mut agent, helper) = UnixStream::pair().unwrap();
        let helper = std::thread::spawn(move || answer_requests(helper));
        let [first, second] =
            [(); 2].map(|()| rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None).unwrap());

        request_bind(&mut agent, first.as_fd(), "127.0.0.1:0".parse().unwrap()).unwrap();
        let first = UdpSocket::from(first);
        let address = first.local_addr().unwrap();
        assert!(address.ip().is_loopback() && address.port() != 0, "{address}");
        assert_eq!(
            request_bind(&mut agent, second.as_fd(), address).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );

        drop(agent);
        helper.join().unwrap().unwrap();
    }
}
