//! Requests to the kernel over netlink, in the network namespace of the calling thread, and their attributes (netlink(7)).

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::retry_on_intr;
use rustix::net::{self, AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// Marks an attribute that consists of others.
pub const NESTED: u16 = 0x8000;
const HEADER_BYTES: usize = 16;
/// The kernel fills at most 32 KiB of an answer at a time.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Returns an attribute, padded so that another can follow.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("callers split long lists");
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns an attribute whose value is a C string.
pub fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

/// Returns an attribute that consists of others.
pub fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &parts.concat())
}

/// Returns the kind and the value of each attribute.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(field(bytes, 0)?));
        let kind = u16::from_ne_bytes(field(bytes, 2)?) & libc::NLA_TYPE_MASK as u16;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// Returns the value of the first attribute of a kind.
pub fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Returns the bytes at an offset, if there are enough.
pub fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Sends a request, and passes on the body of each answer. It is no error if its subject does not exist. `protocol` is `None` for
/// routes.
pub fn request(
    protocol: Option<Protocol>,
    kind: u16,
    flags: i32,
    body: &[u8],
    on_answer: impl FnMut(&[u8]),
) -> io::Result<()> {
    match exchange(&open(protocol)?, &message(kind, flags, body), on_answer) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Opens a socket; without a protocol it is one for links and routes.
pub fn open(protocol: Option<Protocol>) -> io::Result<OwnedFd> {
    Ok(net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?)
}

/// Returns a request with its header.
pub fn message(kind: u16, flags: i32, body: &[u8]) -> Vec<u8> {
    let (length, flags) = ((HEADER_BYTES + body.len()) as u32, (flags | libc::NLM_F_REQUEST) as u16);
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat()
}

/// Sends messages, and passes on the body of each answer until the kernel says that it is done, or has failed.
pub fn exchange(socket: &OwnedFd, messages: &[u8], mut on_answer: impl FnMut(&[u8])) -> io::Result<()> {
    net::send(socket, messages, SendFlags::empty())?;
    let mut buffer = vec![0; ANSWER_BYTES_MAX];
    loop {
        let (received, _) = retry_on_intr(|| net::recv(socket, &mut buffer[..], RecvFlags::empty()))?;
        let mut rest = &buffer[..received];
        while let Some(&[a, b, c, d, e, f, .., w, x, y, z]) = rest.first_chunk::<{ HEADER_BYTES + 4 }>() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&u16::from_ne_bytes([e, f]).into()) {
                return match -i32::from_ne_bytes([w, x, y, z]) {
                    0 => Ok(()),
                    code => Err(io::Error::from_raw_os_error(code)),
                };
            }
            on_answer(rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
