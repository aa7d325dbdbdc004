//! Keeps the processes of a control group off host ports that belong to other tasks, as `SocketBindAllow=` of systemd does:
//! with a BPF program that the kernel runs for each `bind` of the group. The kernel removes it with the group, so it also
//! works while the agent does not run.

use std::ffi::{CStr, c_int};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

/// `BPF_PROG_TYPE_CGROUP_SOCK_ADDR`
const PROGRAM_TYPE: u32 = 18;
/// `BPF_CGROUP_INET4_BIND` and `BPF_CGROUP_INET6_BIND`
const ATTACH_TYPES: [u32; 2] = [8, 9];
/// `BPF_PROG_LOAD` and `BPF_PROG_ATTACH`
const LOAD: c_int = 5;
const ATTACH: c_int = 8;
/// `BPF_F_ALLOW_MULTI`: programs of parent groups, for example those of systemd, are run too.
const ALLOW_MULTI: u32 = 2;
const LICENSE: &CStr = c"Apache-2.0";

/// `struct bpf_insn`, on processors that store the lowest byte first.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Instruction {
    code: u8,
    /// The destination in the lower four bits, the source in the upper ones.
    registers: u8,
    offset: i16,
    value: i32,
}

const fn instruction(code: u8, registers: u8, offset: i16, value: i32) -> Instruction {
    Instruction { code, registers, offset, value }
}

/// `r2 = context.user_port`, where `r1` is the context (`struct bpf_sock_addr`)
const LOAD_PORT: Instruction = instruction(0x61, 0x12, 24, 0);
/// `r2 = from_big_endian_16(r2)`
const SWAP_PORT: Instruction = instruction(0xdc, 0x02, 0, 16);
/// `r0 = 1`, the result that allows the call; 0 refuses it with `EPERM`.
const ALLOW: Instruction = instruction(0xb7, 0x00, 0, 1);
const REFUSE: Instruction = instruction(0xb7, 0x00, 0, 0);
const EXIT: Instruction = instruction(0x95, 0x00, 0, 0);

/// Skips `count` instructions unless `r2 == port`.
fn unless_equal(port: u16, count: i16) -> Instruction {
    instruction(0x55, 0x02, count, i32::from(port))
}

/// Skips `count` instructions if `r2 < port`.
fn if_below(port: u16, count: i16) -> Instruction {
    instruction(0xa5, 0x02, count, i32::from(port))
}

/// Skips `count` instructions if `r2 > port`.
fn if_above(port: u16, count: i16) -> Instruction {
    instruction(0x25, 0x02, count, i32::from(port))
}

/// Returns a program that refuses the ports within the inclusive ranges `reserved`, except those in `own`. Port 0, with
/// which the kernel chooses a port, is in no range. Two instructions for each own port and four for each range.
pub(super) fn program(reserved: &[(u16, u16)], own: &[u16]) -> Vec<Instruction> {
    let mut program = vec![LOAD_PORT, SWAP_PORT, ALLOW];
    program.extend(own.iter().flat_map(|port| [unless_equal(*port, 1), EXIT]));
    program.extend(
        reserved.iter().flat_map(|(first, last)| [if_below(*first, 3), if_above(*last, 2), REFUSE, EXIT]),
    );
    program.push(EXIT);
    program
}

/// The part of `union bpf_attr` with which a program is loaded.
#[repr(C)]
struct LoadAttributes {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
    network_interface: u32,
    attach_type: u32,
}

/// The part of `union bpf_attr` with which a program is attached to a group.
#[repr(C)]
struct AttachAttributes {
    group: RawFd,
    program: RawFd,
    attach_type: u32,
    flags: u32,
}

/// Attaches a program to a group of cgroup v2, whose directory is `group`.
pub(super) fn attach(group: &File, program: &[Instruction]) -> io::Result<()> {
    for attach_type in ATTACH_TYPES {
        let loaded = load(program, attach_type)?;
        let attributes = AttachAttributes {
            group: group.as_raw_fd(),
            program: loaded.as_raw_fd(),
            attach_type,
            flags: ALLOW_MULTI,
        };
        // SAFETY: the attributes are those of this command, and both descriptors are open.
        unsafe { bpf(ATTACH, &attributes) }?;
    }
    Ok(())
}

fn load(program: &[Instruction], attach_type: u32) -> io::Result<OwnedFd> {
    let attributes = LoadAttributes {
        program_type: PROGRAM_TYPE,
        instruction_count: u32::try_from(program.len()).map_err(io::Error::other)?,
        instructions: program.as_ptr() as u64,
        license: LICENSE.as_ptr() as u64,
        log_level: 0,
        log_size: 0,
        log: 0,
        kernel_version: 0,
        flags: 0,
        name: *b"gantry_ports\0\0\0\0",
        network_interface: 0,
        attach_type,
    };
    // SAFETY: the attributes are those of this command, and what they point to lives until it returns.
    let descriptor = unsafe { bpf(LOAD, &attributes) }?;
    // SAFETY: the descriptor was just created, and nothing else uses it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Calls `bpf(2)`.
///
/// # Safety
/// `attributes` has the layout that the command expects, and its pointers are valid.
unsafe fn bpf<T>(command: c_int, attributes: &T) -> io::Result<RawFd> {
    let pointer: *const T = attributes;
    // SAFETY: the kernel reads `size_of::<T>()` bytes, and the caller vouches for their meaning.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, pointer, size_of::<T>()) };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        RawFd::try_from(result).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use spec::limits::PORTS_MAX;

    use super::*;

    /// Runs a program as the kernel does, for a call of `bind` with this port.
    fn allows(program: &[Instruction], port: u16) -> bool {
        let (mut next, mut result, mut loaded) = (0, None, 0);
        loop {
            let Instruction { code, registers, offset, value } = program[next];
            next += 1;
            let skips = match (code, registers) {
                (0x61, 0x12) if offset == 24 => {
                    loaded = i32::from(port.to_be());
                    continue;
                }
                (0xdc, 0x02) if value == 16 => {
                    loaded = i32::from(u16::from_be(loaded as u16));
                    continue;
                }
                (0xb7, 0x00) => {
                    result = Some(value);
                    continue;
                }
                (0x95, 0x00) => return result.expect("a result") == 1,
                (0x55, 0x02) => loaded != value,
                (0xa5, 0x02) => loaded < value,
                (0x25, 0x02) => loaded > value,
                _ => panic!("unexpected instruction {:?}", program[next - 1]),
            };
            if skips {
                next += usize::try_from(offset).expect("no loops");
            }
        }
    }

    #[test]
    fn only_reserved_ports_of_others_are_refused() {
        let (reserved, own) = ([(31_000, 31_999), (33_000, 33_000), (65_000, 65_535)], [31_005, 80, 65_535]);
        let program = program(&reserved, &own);
        for port in 0..=u16::MAX {
            let is_reserved = reserved.iter().any(|(first, last)| (*first..=*last).contains(&port));
            assert_eq!(allows(&program, port), !is_reserved || own.contains(&port), "port {port}");
        }
    }

    /// Kernels before 5.2 take at most 4096 instructions.
    #[test]
    fn a_program_for_the_largest_app_is_accepted_by_every_kernel() {
        let own: Vec<u16> = (31_000..).take(PORTS_MAX).collect();
        assert!(program(&[(31_000, 32_000); 500], &own).len() <= 4096);
    }

    #[test]
    fn attributes_have_the_layout_of_the_kernel() {
        assert_eq!([size_of::<Instruction>(), size_of::<AttachAttributes>()], [8, 16]);
        assert_eq!(std::mem::offset_of!(LoadAttributes, attach_type), 68);
    }
}
