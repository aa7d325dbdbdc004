//! Slurm's lists of machines, such as `node[01-04,7],login`.

use api::host_lists::ITEM_BYTES_MAX;
pub use api::host_lists::{expand, is_name};

/// Splits off the number at the end of a name. Machines are sorted by this.
pub fn sort_key(name: &str) -> (&str, Option<u32>) {
    let prefix = name.trim_end_matches(|c: char| c.is_ascii_digit());
    name[prefix.len()..].parse().map_or((name, None), |number| (prefix, Some(number)))
}

/// Writes names as a list, in their order.
pub fn compress<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let split = |name: &'a str| (sort_key(name), &name[sort_key(name).0.len()..]);
    let names = Vec::from_iter(names.into_iter().map(split));
    let groups = names.chunk_by(|(a, _), (b, _)| a.0 == b.0 && a.1.and(b.1).is_some()).map(|group| {
        let ranges = group.chunk_by(|((_, number), digits), (_, next)| {
            format!("{:0>1$}", number.map_or(0, u64::from) + 1, digits.len().min(ITEM_BYTES_MAX)) == *next
        });
        let ranges = Vec::from_iter(ranges.map(|range| match range {
            [(_, first), .., (_, last)] => format!("{first}-{last}"),
            _ => range[0].1.to_owned(),
        }));
        let ((prefix, _), digits) = group[0];
        if group.len() == 1 { format!("{prefix}{digits}") } else { format!("{prefix}[{}]", ranges.join(",")) }
    });
    Vec::from_iter(groups).join(",")
}

/// Writes a number for each machine, such as `2(x3),1`.
pub(crate) fn counts(numbers: &[u32]) -> String {
    let groups = numbers.chunk_by(u32::eq).map(|same| match same {
        [one] => one.to_string(),
        _ => format!("{}(x{})", same[0], same.len()),
    });
    Vec::from_iter(groups).join(",")
}

/// Divides tasks among machines as evenly as possible.
pub(crate) fn divide(tasks: u32, nodes: u32) -> Vec<u32> {
    (0..nodes).map(|node| tasks / nodes + u32::from(node < tasks % nodes)).collect()
}
