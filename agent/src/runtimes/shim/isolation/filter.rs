//! The seccomp filter of an isolated task: a program of classic BPF (`seccomp(2)`, `seccomp_unotify(2)`).
//!
//! It decides by numbers in registers only. A task could change its memory after that was checked.

use std::io;
use std::mem::offset_of;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

use libc::{
    BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, seccomp_data,
    sock_filter,
};

/// `AUDIT_ARCH_X86_64` or `AUDIT_ARCH_AARCH64` of `linux/audit.h`. Both are little-endian, so an argument begins with its low half.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;
/// The first number of the system calls of x32, which has the architecture of x86-64.
const X32_CALLS: u32 = 0x4000_0000;
/// The bits of a socket's type that are no flags.
const TYPE_BITS: u32 = 0xf;

const ALLOW: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_ALLOW);
const ASK_SERVER: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_USER_NOTIF);
/// Programs expect this error from an older kernel, and many then use other calls.
const REFUSE: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32);

/// A jump has two numbers: how many instructions it skips if its condition holds, and how many if not.
const PROGRAM: &[sock_filter] = &[
    // 32-bit calls have other numbers, and can have their arguments in memory.
    load(offset_of!(seccomp_data, arch)),
    jump(BPF_JEQ, ARCHITECTURE, 1, 0),
    REFUSE,
    load(offset_of!(seccomp_data, nr)),
    jump(BPF_JGE, X32_CALLS, 1, 0),
    // `io_uring` creates sockets without a system call. Docker 25 and later refuse it, too.
    jump(BPF_JEQ, libc::SYS_io_uring_setup as u32, 0, 1),
    REFUSE,
    // With a listener of its own, the task could allow its own calls once the server has ended.
    unless_call(libc::SYS_seccomp, 4),
    load_argument(1),
    jump(BPF_JSET, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER as u32, 0, 1),
    REFUSE,
    ALLOW,
    unless_call(libc::SYS_socket, 4),
    load_argument(0),
    jump(BPF_JEQ, libc::AF_UNIX as u32, 0, 1),
    ASK_SERVER,
    ALLOW,
    // Only a pair for datagrams can reach a third socket.
    unless_call(libc::SYS_socketpair, 8),
    load_argument(0),
    jump(BPF_JEQ, libc::AF_UNIX as u32, 0, 5),
    load_argument(1),
    statement(BPF_ALU | BPF_AND, TYPE_BITS),
    jump(BPF_JEQ, libc::SOCK_STREAM as u32, 2, 0),
    jump(BPF_JEQ, libc::SOCK_SEQPACKET as u32, 1, 0),
    ASK_SERVER,
    ALLOW,
    // `if_nametoindex` and `if_indextoname` ask through a Unix socket, and would find no interface of the machine.
    unless_call(libc::SYS_ioctl, 4),
    load_argument(1),
    jump(BPF_JEQ, libc::SIOCGIFINDEX as u32, 1, 0),
    jump(BPF_JEQ, libc::SIOCGIFNAME as u32, 0, 1),
    ASK_SERVER,
    ALLOW,
];

const fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

const fn load(offset: usize) -> sock_filter {
    statement(BPF_LD | BPF_W | BPF_ABS, offset as u32)
}

/// Loads the low half of an argument. The kernel ignores the high half of those that are checked here.
const fn load_argument(index: usize) -> sock_filter {
    load(offset_of!(seccomp_data, args) + index * size_of::<u64>())
}

const fn jump(condition: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { jt, jf, ..statement(BPF_JMP | condition, k) }
}

/// Skips the instructions for one system call if it is another one.
const fn unless_call(number: libc::c_long, skipped: u8) -> sock_filter {
    jump(BPF_JEQ, number as u32, 0, skipped)
}

/// Installs the filter for the calling thread and all that it starts. Returns the listener at which its calls arrive. Safe between
/// fork and exec, because it only makes a system call.
pub(super) fn install() -> io::Result<OwnedFd> {
    install_program(PROGRAM)
}

/// Checks that the filter can be installed, by one that allows everything. Fails with `EINVAL` before Linux 5.19, and with `EBUSY`
/// if this process is under a filter with a listener already.
pub(super) fn check_support() -> io::Result<()> {
    install_program(&[ALLOW]).map(drop)
}

fn install_program(program: &[sock_filter]) -> io::Result<OwnedFd> {
    // No signal interrupts a call that the server has begun, so no socket is lost. Without `SPEC_ALLOW` a kernel may slow the task
    // down by mitigations that other processes do not have.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_ptr().cast_mut() };
    // SAFETY: the kernel only reads the program, which has this length.
    match unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor was just created, and nothing else uses it.
        listener => Ok(unsafe { OwnedFd::from_raw_fd(listener as RawFd) }),
    }
}
