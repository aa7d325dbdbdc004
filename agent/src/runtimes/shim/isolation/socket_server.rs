//! The socket server of an isolated task: a child of the shim, and process 1 of the task's PID namespace. It has the task's user
//! namespace and an empty network namespace, and executes the system calls that the [`filter`] passes to it. It is in the task's
//! control group, so its work counts as the task's.

use std::io::{self, IoSliceMut, PipeWriter, Write};
use std::mem::{MaybeUninit, zeroed};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::fs::fchown;
use std::os::unix::net::UnixDatagram;

use libc::{c_int, seccomp_notif};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Signal, Uid, set_parent_process_death_signal};
use rustix::thread::{
    CapabilitiesSecureBits, UnshareFlags, set_capabilities_secure_bits, set_thread_res_uid, unshare_unsafe,
};

use super::filter;
use crate::host::user::{NAMESPACE_OWNERS, UnixUser};
use crate::runtimes::process::proc;
use crate::runtimes::shim::supervise::close_output;

/// Runs the server in a new process. Writes 0 to `result` once it has its namespaces, or the number of the error. The task and
/// each command beside it send the listener of their filter to `listeners`. `user` is the user of the task.
pub(super) fn run(listeners: &UnixDatagram, user: &UnixUser, mut result: PipeWriter) -> ! {
    close_output();
    let number = match create_namespaces() {
        Ok(()) => 0,
        Err(error) => error.raw_os_error().unwrap_or(libc::EIO),
    };
    // This fails if the shim has ended before its end could kill this process.
    if result.write_all(&number.to_ne_bytes()).is_ok() && number == 0 {
        drop(result);
        serve(listeners, user);
    }
    // SAFETY: the process ends, and runs none of the shim's handlers.
    unsafe { libc::_exit(0) }
}

fn create_namespaces() -> io::Result<()> {
    filter::check_support()?;
    let pid = proc::own_pid()?;
    // Scripts name files in `/tmp` after their pid, so the pids of tasks should not all begin at 2.
    let _not_in_every_kernel = std::fs::write("/proc/sys/kernel/ns_last_pid", pid.to_string());
    // Orphans of the task become children of this process, and the kernel then reaps them.
    // SAFETY: `SIG_IGN` is a valid disposition.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
    // The capabilities stay, because some distributions let no ordinary user create a user namespace.
    set_capabilities_secure_bits(CapabilitiesSecureBits::NO_SETUID_FIXUP)?;
    let owner = NAMESPACE_OWNERS.start + pid.unsigned_abs();
    set_thread_res_uid(None, Uid::from_raw(owner), None)?;
    // SAFETY: only namespaces are unshared, not the file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::NEWUSER | UnshareFlags::NEWNET) }?;
    // Set after the change of user, which clears it.
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Answers calls until the process is killed.
fn serve(new_listeners: &UnixDatagram, user: &UnixUser) {
    let mut listeners: Vec<OwnedFd> = Vec::new();
    loop {
        let all = listeners.iter().map(AsRawFd::as_raw_fd).chain([new_listeners.as_raw_fd()]);
        let mut polled: Vec<_> =
            all.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 }).collect();
        // SAFETY: the list has this length.
        match check(unsafe { libc::poll(polled.as_mut_ptr(), polled.len() as libc::nfds_t, -1) }) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return,
            _ => {}
        }
        let mut events = polled.iter().map(|polled| polled.revents);
        listeners.retain(|listener| {
            let events = events.next().unwrap_or(0);
            if events & libc::POLLIN != 0 {
                let _caller_gone = answer(listener.as_fd(), new_listeners.as_fd(), user);
            }
            // All processes with this filter have ended.
            events & libc::POLLHUP == 0
        });
        if events.next() != Some(0) {
            listeners.extend(receive_listener(new_listeners));
        }
    }
}

fn receive_listener(socket: &UnixDatagram) -> Option<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut rights = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut rights, RecvFlags::DONTWAIT).ok()?;
    rights.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut listeners) => listeners.next(),
        _ => None,
    })
}

/// Answers the next call at a listener. `machine_socket` is a socket in the network of the machine.
fn answer(listener: BorrowedFd<'_>, machine_socket: BorrowedFd<'_>, user: &UnixUser) -> io::Result<()> {
    // SAFETY: the structure holds only numbers, and the kernel wants them to be 0.
    let mut request: seccomp_notif = unsafe { zeroed() };
    // SAFETY: this request fills such a structure.
    check(unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut request) })?;
    let call = SystemCall { listener, request, user };
    let result = match libc::c_long::from(request.data.nr) {
        libc::SYS_socket => call.socket(),
        libc::SYS_socketpair => call.socket_pair(),
        _ => call.find_interface(machine_socket),
    };
    let (val, error) = match result {
        Ok(value) => (value.into(), 0),
        Err(error) => (0, -error.raw_os_error().unwrap_or(libc::EIO)),
    };
    let response = libc::seccomp_notif_resp { id: request.id, val, error, flags: 0 };
    // SAFETY: this request reads such a structure.
    check(unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response) })?;
    Ok(())
}

/// A system call of the task, which waits for its result.
struct SystemCall<'a> {
    listener: BorrowedFd<'a>,
    request: seccomp_notif,
    user: &'a UnixUser,
}

impl SystemCall<'_> {
    /// Returns an argument of the type `int`.
    fn number(&self, index: usize) -> c_int {
        self.request.data.args[index] as c_int
    }

    fn socket(&self) -> io::Result<c_int> {
        // SAFETY: the call takes only numbers, and nothing else uses the descriptor that it returns.
        let socket = unsafe {
            OwnedFd::from_raw_fd(check(libc::socket(libc::AF_UNIX, self.number(1), self.number(2)))?)
        };
        self.pass(&socket)
    }

    fn socket_pair(&self) -> io::Result<c_int> {
        let mut pair = [0; 2];
        // SAFETY: the call writes two descriptors, which nothing else uses.
        let [one, other] = unsafe {
            check(libc::socketpair(libc::AF_UNIX, self.number(1), self.number(2), pair.as_mut_ptr()))?;
            pair.map(|socket| OwnedFd::from_raw_fd(socket))
        };
        let mut passed = [self.pass(&one)?, self.pass(&other)?];
        self.copy(libc::process_vm_writev, 3, &mut passed)?;
        Ok(0)
    }

    /// Executes `SIOCGIFINDEX` or `SIOCGIFNAME` in the network of the machine.
    fn find_interface(&self, machine_socket: BorrowedFd<'_>) -> io::Result<c_int> {
        let by_name = self.number(1) == libc::SIOCGIFINDEX as c_int;
        let command = if by_name { libc::SIOCGIFINDEX } else { libc::SIOCGIFNAME };
        let mut interface = [0; size_of::<libc::ifreq>() / size_of::<c_int>()];
        self.copy(libc::process_vm_readv, 2, &mut interface)?;
        // SAFETY: both requests read and write an `ifreq`, and follow no pointer in it.
        check(unsafe {
            libc::ioctl(machine_socket.as_raw_fd(), command as libc::Ioctl, interface.as_mut_ptr())
        })?;
        self.copy(libc::process_vm_writev, 2, &mut interface)?;
        Ok(0)
    }

    /// Gives a new socket to the caller, and returns the number of its descriptor there.
    fn pass(&self, socket: &OwnedFd) -> io::Result<c_int> {
        // Programs set the mode of a socket before they bind it, which only its owner may do.
        fchown(socket, Some(self.user.uid), Some(self.user.gid))?;
        let added = libc::seccomp_notif_addfd {
            id: self.request.id,
            flags: 0,
            srcfd: socket.as_raw_fd().unsigned_abs(),
            newfd: 0,
            newfd_flags: (self.number(1) & libc::SOCK_CLOEXEC).unsigned_abs(),
        };
        // SAFETY: this request reads such a structure.
        check(unsafe {
            libc::ioctl(self.listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_ADDFD, &raw const added)
        })
    }

    /// Copies between `data` and the memory to which an argument points. The caller may have been killed and its pid reused, but
    /// the kernel lets the server use the memory of no process outside of the task's user namespace.
    fn copy(&self, function: CopyFn, argument: usize, data: &mut [c_int]) -> io::Result<()> {
        let iov_len = size_of_val(data);
        let own = libc::iovec { iov_base: data.as_mut_ptr().cast(), iov_len };
        let address = std::ptr::without_provenance_mut(self.request.data.args[argument] as usize);
        let callers = libc::iovec { iov_base: address, iov_len };
        // SAFETY: `own` is valid for its length, and the kernel checks the caller's address.
        let copied =
            unsafe { function(self.request.pid.cast_signed(), &raw const own, 1, &raw const callers, 1, 0) };
        if copied == iov_len.cast_signed() { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EFAULT)) }
    }
}

/// `process_vm_readv` or `process_vm_writev`.
type CopyFn = unsafe extern "C" fn(
    libc::pid_t,
    *const libc::iovec,
    libc::c_ulong,
    *const libc::iovec,
    libc::c_ulong,
    libc::c_ulong,
) -> isize;

/// Returns the result of a function of the C library, or its error.
fn check(result: c_int) -> io::Result<c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
