//! The limits that crates of several families share. Every other limit is in the `limits.rs` of the lowest crate that uses it, so
//! that a change rebuilds little. `docs/limits.md` lists those that ordinary use can reach, with values from these files.
//!
//! The end of a name is its unit: `_BYTES_MAX`, `_SECONDS_MAX`, `_MILLIS_MAX`, otherwise it is a count. "422
//! beyond" means that a request above the limit is refused with that status.

// The replicated state. `apply` checks these limits, so a release that changes one refuses commands that
// other masters accept: each change needs a format of its own.

/// Masters of a cluster. Further ones are refused when they join.
pub const MASTERS_MAX: usize = 16;

/// Difference between the clocks of masters, or lead of the cluster's time over them. A master ignores a larger jump of its own
/// clock, and `status` names the difference. The cluster's time makes up for a smaller one within ten minutes.
pub const CLOCK_DIFFERENCE_SECONDS_MAX: u64 = 60;

// Trees: the directories, files and images in the cluster's store, and volumes that move.

/// Bytes of the list of a tree's files, directories and links: about 100 for each file, and 32 for each MiB of data. The transfer is
/// rejected beyond.
pub const MANIFEST_BYTES_MAX: usize = 128 << 20;

/// Writes the value of a limit with the unit that the end of its name says: `1 MiB`, `30 s`, `10,000`.
pub fn with_unit(name: &str, value: u64) -> String {
    if name.ends_with("_BYTES_MAX") {
        let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        let unit = units.into_iter().find(|(size, _)| value.is_multiple_of(*size));
        let (size, unit) = unit.unwrap_or((1, "bytes"));
        return format!("{} {unit}", grouped(value / size));
    }
    let units = [("_SECONDS_MAX", " s"), ("_MILLIS_MAX", " ms")];
    let unit = units.into_iter().find(|(end, _)| name.ends_with(end));
    format!("{}{}", grouped(value), unit.map_or("", |(_, unit)| unit))
}

fn grouped(number: u64) -> String {
    match (number / 1000, number % 1000) {
        (0, rest) => rest.to_string(),
        (thousands, rest) => format!("{},{rest:03}", grouped(thousands)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_written_with_their_unit() {
        for (name, value, text) in [
            ("A_BYTES_MAX", 1_048_576, "1 MiB"),
            ("A_BYTES_MAX", 1232, "1,232 bytes"),
            ("A_SECONDS_MAX", 3600, "3,600 s"),
            ("A_MAX", 1_000_007, "1,000,007"),
        ] {
            assert_eq!(with_unit(name, value), text);
        }
    }
}
