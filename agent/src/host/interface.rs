//! Lists the network interfaces and their addresses.

use std::ffi::CStr;
use std::net::IpAddr;

/// Returns the name of the interface with this address; `None` if the machine does not have it, as behind NAT.
pub(crate) fn with_address(ip: IpAddr) -> Option<String> {
    // The loopback interface answers at more addresses than it lists.
    if ip.is_loopback() {
        return Some("lo".to_owned());
    }
    addresses().into_iter().find(|(_, found)| *found == ip).map(|(name, _)| name)
}

/// Returns each address with the name of its interface. The primary address of an interface comes before its others.
pub(super) fn addresses() -> Vec<(String, IpAddr)> {
    let mut list = std::ptr::null_mut();
    // SAFETY: the argument points to a pointer, which the call sets if it succeeds.
    if unsafe { libc::getifaddrs(&raw mut list) } != 0 {
        return Vec::new();
    }
    // SAFETY: each pointer of the list is null, or valid until the list is freed.
    let entry_at = |pointer: *mut libc::ifaddrs| unsafe { pointer.as_ref() };
    let entries = std::iter::successors(entry_at(list), |entry| entry_at(entry.ifa_next));
    // SAFETY: the entry is one of `getifaddrs`, whose name ends with a NUL.
    let read = |entry: &libc::ifaddrs| unsafe {
        Some((CStr::from_ptr(entry.ifa_name).to_string_lossy().into_owned(), address_of(entry)?))
    };
    let found = entries.filter_map(read).collect();
    // SAFETY: the list is that of `getifaddrs`, and is not used any more.
    unsafe { libc::freeifaddrs(list) };
    found
}

/// Returns the IP address of an entry.
///
/// # Safety
///
/// The entry must be in a list of `getifaddrs` that has not been freed.
unsafe fn address_of(entry: &libc::ifaddrs) -> Option<IpAddr> {
    let address = entry.ifa_addr;
    // SAFETY: the address is null, or the structure that its family names.
    unsafe {
        match i32::from(address.as_ref()?.sa_family) {
            libc::AF_INET => Some(
                address.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr.to_ne_bytes().into(),
            ),
            libc::AF_INET6 => {
                Some(address.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_this_machine_have_an_interface() {
        assert_eq!(with_address([127, 0, 0, 2].into()).as_deref(), Some("lo"));
        assert_eq!(with_address([0, 0, 0, 1].into()), None);
    }
}
