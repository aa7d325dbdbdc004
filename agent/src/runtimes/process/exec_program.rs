//! Executes the program of a command in a forked child of the agent.
//!
//! `Command::spawn` blocks until the child has executed its program, and until then the child has all descriptors of the agent. A task
//! can delay the child without limit: by SIGSTOP once the child has its user, or by using up the CPU limit of its control group.
//! Therefore the child closes these descriptors first, which makes `spawn` return. It reports a later failure as a shell does: by a
//! line on its standard error and an exit code.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use rustix::stdio::stderr;

/// Exit codes of shells for a program that is not there or cannot be executed.
const NOT_FOUND: i32 = 127;
const NOT_EXECUTABLE: i32 = 126;

unsafe extern "C" {
    static mut environ: *const *const c_char;
}

/// A program with its arguments and its environment, prepared before the fork.
pub(super) struct ExecProgram {
    arguments: CStringArray,
    variables: CStringArray,
}

/// A null-terminated array of C strings, as `argv` and `envp` are.
struct CStringArray {
    texts: Vec<CString>,
    addresses: Vec<usize>,
}

impl CStringArray {
    fn new(texts: impl Iterator<Item = String>) -> io::Result<Self> {
        let texts: Vec<CString> = texts.map(CString::new).collect::<Result<_, _>>()?;
        let addresses = texts.iter().map(|text| text.as_ptr().expose_provenance()).chain([0]).collect();
        Ok(Self { texts, addresses })
    }

    fn as_ptr(&self) -> *const *const c_char {
        self.addresses.as_ptr().cast()
    }
}

impl ExecProgram {
    /// Fails if `command` is empty, or if a text contains a null byte.
    pub(super) fn new(command: &[String], env: &BTreeMap<String, String>) -> io::Result<Self> {
        if command.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "no program"));
        }
        let variables = CStringArray::new(env.iter().map(|(name, value)| format!("{name}={value}")))?;
        Ok(Self { arguments: CStringArray::new(command.iter().cloned())?, variables })
    }

    /// Closes all files but the standard streams and `kept`, sorted by descriptor. Then calls `give_up_rights`, and executes the
    /// program, which is looked for in the `PATH` of its environment. Safe after a fork, because it only makes system calls.
    pub(super) fn execute(&self, kept: &[File], give_up_rights: impl FnOnce() -> io::Result<()>) -> ! {
        let (program, mut first) = (&self.arguments.texts[0], 3);
        for next_kept in kept.iter().map(|file| file.as_raw_fd().unsigned_abs()).chain([u32::MAX]) {
            // SAFETY: this function does not return, so nothing uses these files again. An empty range is an error. Kernels before 5.9
            // return one, too, and close the agent's files on exec.
            unsafe { libc::syscall(libc::SYS_close_range, first, next_kept - 1, 0) };
            first = next_kept.saturating_add(1);
        }
        let error = give_up_rights().err().unwrap_or_else(|| {
            // SAFETY: the child has one thread, and both lists end with 0.
            unsafe {
                environ = self.variables.as_ptr();
                libc::execvp(program.as_ptr(), self.arguments.as_ptr());
            }
            io::Error::last_os_error()
        });
        let (reason, code) = match error.kind() {
            io::ErrorKind::NotFound => (": No such file or directory\n", NOT_FOUND),
            io::ErrorKind::PermissionDenied => (": Permission denied\n", NOT_EXECUTABLE),
            _ => (": cannot be executed\n", NOT_EXECUTABLE),
        };
        let line = [program.as_bytes(), reason.as_bytes()].map(io::IoSlice::new);
        let _reader_gone = rustix::io::writev(stderr(), &line);
        // SAFETY: the process ends, and runs none of the agent's handlers.
        unsafe { libc::_exit(code) }
    }
}
