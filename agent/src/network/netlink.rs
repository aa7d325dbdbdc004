//! Requests to the kernel over netlink, in the network namespace of the calling thread.

use std::io;

use rustix::net::{self, AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// Marks an attribute that consists of others.
pub(super) const NESTED: u16 = 0x8000;
const HEADER_BYTES: usize = 16;

pub(super) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns the value of an attribute.
pub(super) fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & !NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Sends a request, and passes on the body of each answer. It is no error if its subject does not exist. `protocol` is `None` for
/// routes.
pub(super) fn request(
    protocol: Option<Protocol>,
    kind: u16,
    flags: i32,
    body: &[u8],
    mut on_answer: impl FnMut(&[u8]),
) -> io::Result<()> {
    let socket = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    let (length, flags) = ((HEADER_BYTES + body.len()) as u32, (flags | libc::NLM_F_REQUEST) as u16);
    let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body];
    net::send(&socket, &message.concat(), SendFlags::empty())?;
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let (received, _) = net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let Some(&[a, b, c, d, e, f, .., w, x, y, z]) = rest.first_chunk::<{ HEADER_BYTES + 4 }>() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&u16::from_ne_bytes([e, f]).into()) {
                return match -i32::from_ne_bytes([w, x, y, z]) {
                    0 | libc::ENOENT => Ok(()),
                    code => Err(io::Error::from_raw_os_error(code)),
                };
            }
            on_answer(rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
