//! Passes the listening sockets from a running process to its successor.
//!
//! The sockets themselves change hands, so connections that wait in their queues are not lost, as they would be with
//! `SO_REUSEPORT`. The old process sends one byte with each descriptor, a byte without any, and then the list of addresses.
//! Once the new one serves, it answers `true`, and the old one retires. If the new one fails before that, nothing has
//! changed. Afterwards the new process uses the same connection to pass tables on and to ask what is still in flight.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use routes::ListenAddress;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

use crate::control::{ControlChannel, IngressRequest, with_current_process};

/// What a new process gets from the running one.
pub struct Inheritance {
    pub predecessor: ControlChannel,
    pub control: OwnedFd,
    pub sockets: BTreeMap<ListenAddress, OwnedFd>,
}

/// Asks the process that runs in `dir` for its sockets. Returns `None` if there is none.
pub async fn inherit(dir: &Path) -> io::Result<Option<Inheritance>> {
    let inherited = with_current_process(|| async {
        let mut predecessor = ControlChannel::connect(dir).await?;
        predecessor.send(&IngressRequest::<()>::HandOver).await?;
        let mut descriptors = Vec::new();
        while let Some(descriptor) = receive_descriptor(predecessor.stream()).await? {
            descriptors.push(descriptor);
        }
        let addresses: Vec<ListenAddress> = predecessor.receive().await?;
        let control = descriptors.pop().ok_or(io::ErrorKind::InvalidData)?;
        Ok(Inheritance { predecessor, control, sockets: addresses.into_iter().zip(descriptors).collect() })
    });
    match inherited.await {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Sends the sockets to a successor, and returns once it serves them.
pub(crate) async fn bequeath(
    successor: &mut ControlChannel,
    control: BorrowedFd<'_>,
    sockets: Vec<(ListenAddress, BorrowedFd<'_>)>,
) -> io::Result<()> {
    let (addresses, mut descriptors): (Vec<_>, Vec<_>) = sockets.into_iter().unzip();
    descriptors.push(control);
    for descriptor in descriptors {
        send_descriptors(successor.stream(), &[descriptor]).await?;
    }
    send_descriptors(successor.stream(), &[]).await?;
    successor.send(&addresses).await?;
    successor.receive::<bool>().await.map(drop)
}

/// Sends a byte with at most one descriptor.
async fn send_descriptors(stream: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if !descriptors.is_empty() {
            ancillary.push(SendAncillaryMessage::ScmRights(descriptors));
        }
        Ok(sendmsg(stream, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, send).await
}

async fn receive_descriptor(stream: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
        Ok(ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        }))
    };
    stream.async_io(Interest::READABLE, receive).await
}
