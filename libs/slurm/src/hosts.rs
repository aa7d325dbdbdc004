//! Slurm's lists of machines, such as `node[01-04,7],login`.

use anyhow::{Context, ensure};

/// Bounds of what a short list may expand to.
const HOSTS_MAX: usize = 65_536;
const ITEM_BYTES_MAX: usize = 255;

/// Whether a text can be the name of a machine or a partition.
pub fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

/// Returns the names in a list.
pub fn expand(list: &str) -> anyhow::Result<Vec<String>> {
    let (mut all, mut is_inside) = (Vec::new(), false);
    let is_separator = |c: char| {
        is_inside = c == '[' || is_inside && c != ']';
        !is_inside && (c == ',' || c.is_whitespace())
    };
    for item in list.split(is_separator).filter(|item| !item.is_empty()) {
        all.extend(
            expand_item(item)
                .with_context(|| format!("{item} is not a name, or a range such as node[1-4]"))?,
        );
        ensure!(all.len() <= HOSTS_MAX, "a list has at most {HOSTS_MAX} machines");
    }
    Ok(all)
}

fn expand_item(item: &str) -> Option<Vec<String>> {
    let mut parts = item.split('[');
    let mut names = vec![parts.next()?.to_owned()];
    for part in parts {
        let (ranges, rest) = part.split_once(']')?;
        let mut longer = Vec::new();
        for (name, range) in names.iter().flat_map(|name| ranges.split(',').map(move |range| (name, range))) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let numbers = first.parse::<u32>().ok()?..=last.parse().ok()?;
            if numbers.is_empty()
                || longer.len() + numbers.clone().count() > HOSTS_MAX
                || name.len() + first.len() + rest.len() > ITEM_BYTES_MAX
            {
                return None;
            }
            longer.extend(numbers.map(|number| format!("{name}{number:00$}{rest}", first.len())));
        }
        names = longer;
    }
    names.iter().all(|name| is_name(name)).then_some(names)
}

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
