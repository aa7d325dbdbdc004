//! Reads lists of machines in Slurm's notation, such as `node[01-04,7],login`. The partitions of a policy are written in it.

use anyhow::{Context, ensure};

/// The names that a short list may expand to.
const HOSTS_MAX: usize = 65_536;
/// The length of such a name.
pub const ITEM_BYTES_MAX: usize = 255;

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

/// Whether a text selects machines: `*`, `ATTRIBUTE:VALUE` or a list.
pub fn is_selector(text: &str) -> bool {
    text == "*"
        || text.split_once(':').is_some_and(|(name, value)| !name.is_empty() && !value.is_empty())
        || expand(text).is_ok()
}
