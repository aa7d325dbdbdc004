//! Removes join tokens from the command line of this process, which all users of the machine can read. A task of any app
//! could join the cluster as an agent otherwise.

use std::fs::{self, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The option whose values are hidden.
const OPTION: &[u8] = b"--token";
/// Place of `arg_start` in `/proc/PID/stat` after the name of the program (proc(5), field 48).
const ARG_START: usize = 45;

/// Overwrites the tokens in the memory from which the kernel reads the command line. The arguments that the standard
/// library returns change as well, so they have to be read before.
pub fn hide() -> io::Result<()> {
    let tokens = tokens(&fs::read("/proc/self/cmdline")?);
    if tokens.is_empty() {
        return Ok(());
    }
    let stat = fs::read_to_string("/proc/self/stat")?;
    let start = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(ARG_START));
    let start: u64 = start.and_then(|start| start.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    let memory = OpenOptions::new().write(true).open("/proc/self/mem")?;
    tokens.into_iter().try_for_each(|token| {
        let hidden = vec![b'*'; token.len()];
        memory.write_all_at(&hidden, start + token.start as u64)
    })
}

/// Finds the tokens in a command line, whose arguments end with a zero.
fn tokens(line: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut start, mut is_value) = (Vec::new(), 0, false);
    for arg in line.split(|byte| *byte == 0) {
        let end = start + arg.len();
        if is_value {
            found.push(start..end);
        } else if arg.starts_with(OPTION) && arg.get(OPTION.len()) == Some(&b'=') {
            found.push(start + OPTION.len() + 1..end);
        }
        is_value = !is_value && arg == OPTION;
        start = end + 1;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_found_in_both_forms() {
        for (line, expected) in [
            ("clusterctl agent --token abc --ip 10.0.0.1 ", vec!["abc"]),
            ("clusterctl master --token=abc --tls require --token de ", vec!["abc", "de"]),
            ("clusterctl tokens --tokens x --token ", vec![""]),
            ("clusterctl apps ", vec![]),
        ] {
            let found = tokens(line.replace(' ', "\0").as_bytes());
            let found: Vec<&str> = found.into_iter().map(|token| &line[token]).collect();
            assert_eq!(found, expected, "{line}");
        }
    }
}
