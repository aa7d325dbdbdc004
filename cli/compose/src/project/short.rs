//! Writes out the short forms, such as `8080:80` and `./data:/data:ro`. Each function returns other values as they are.

use std::net::IpAddr;

use super::paths::{clean, is_windows_path};
use super::tree::{ComposeItem, ItemContent};
use crate::error::{ComposeResult, excerpt};

/// Makes a map with one key of a string.
fn under(key: &str, item: ComposeItem) -> ComposeItem {
    if item.text().is_some() { item.at.map([(key, item.content)]) } else { item }
}

/// Makes a list of a string.
pub(super) fn listed(item: ComposeItem) -> ComposeResult<ComposeItem> {
    Ok(if item.text().is_some() { item.at.clone().item(ItemContent::List(vec![item])) } else { item })
}

pub(super) fn build(item: ComposeItem) -> ComposeResult<ComposeItem> {
    Ok(under("context", item))
}

pub(super) fn path(item: ComposeItem) -> ComposeResult<ComposeItem> {
    Ok(under("path", item))
}

pub(super) fn source(item: ComposeItem) -> ComposeResult<ComposeItem> {
    Ok(under("source", item))
}

pub(super) fn extends(item: ComposeItem) -> ComposeResult<ComposeItem> {
    Ok(under("service", item))
}

/// Makes a map of a list of names.
fn keyed(item: ComposeItem, value: fn(&ComposeItem) -> ComposeItem) -> ComposeResult<ComposeItem> {
    let ItemContent::List(names) = &item.content else { return Ok(item) };
    let entry = |name: &ComposeItem| {
        Ok((name.text().ok_or_else(|| name.expected("a name"))?.to_owned(), value(name)))
    };
    Ok(item.at.item(ItemContent::Map(names.iter().map(entry).collect::<ComposeResult<_>>()?)))
}

pub(super) fn names(item: ComposeItem) -> ComposeResult<ComposeItem> {
    keyed(item, |name| name.at.item(ItemContent::Null))
}

pub(super) fn dependencies(item: ComposeItem) -> ComposeResult<ComposeItem> {
    keyed(item, |name| name.at.map([("condition", "service_started".into()), ("required", true.into())]))
}

/// Makes a map of a list of `NAME=value`. A name alone has no value.
pub(super) fn assignments(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let ItemContent::List(lines) = &item.content else { return Ok(item) };
    let entry = |line: &ComposeItem| {
        let text = line.text().ok_or_else(|| line.expected("a string"))?;
        let (name, value) =
            text.split_once('=').map_or((text, ItemContent::Null), |(name, value)| (name, value.into()));
        Ok((name.to_owned(), line.at.item(value)))
    };
    Ok(item.at.item(ItemContent::Map(lines.iter().map(entry).collect::<ComposeResult<_>>()?)))
}

pub(super) fn environment(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let item = assignments(item)?;
    match item.entries().iter().find(|(name, _)| name.ends_with(char::is_whitespace)) {
        Some((name, value)) => {
            Err(value.at.error(format_args!("the name {:?} ends with a space", excerpt(name))))
        }
        None => Ok(item),
    }
}

/// Makes a list of `host=address` of a map, or of a list of `host:address`.
pub(super) fn extra_hosts(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let mut lines = Vec::new();
    let mut add = |host: &str, address: &str, from: &ComposeItem| {
        if host.is_empty() || host.len() > 253 || host.contains([':', '=']) {
            return Err(from.at.error(format_args!("{:?} is not a host name", excerpt(host))));
        }
        lines.push(from.at.item(format!("{host}={}", unbracketed(address))));
        Ok(())
    };
    match &item.content {
        ItemContent::Map(hosts) => {
            for (host, addresses) in hosts {
                let is_list = matches!(addresses.content, ItemContent::List(_));
                for address in if is_list { addresses.items() } else { std::slice::from_ref(addresses) } {
                    add(host, address.text().ok_or_else(|| address.expected("a string"))?, address)?;
                }
            }
        }
        ItemContent::List(written) => {
            for line in written {
                let text = line.text().ok_or_else(|| line.expected("a string"))?;
                let parts = text.split_once('=').or_else(|| text.split_once(':'));
                let (host, addresses) = parts.ok_or_else(|| line.at.error("expected HOST=ADDRESS"))?;
                addresses.split(',').try_for_each(|address| add(host, address, line))?;
            }
        }
        _ => return Ok(item),
    }
    Ok(item.at.item(ItemContent::List(lines)))
}

fn unbracketed(address: &str) -> &str {
    address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address)
}

pub(super) fn health_test(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let Some(line) = item.text() else { return Ok(item) };
    Ok(item.at.item(ItemContent::List(vec![item.at.item("CMD-SHELL"), item.at.item(line)])))
}

pub(super) fn gpus(item: ComposeItem) -> ComposeResult<ComposeItem> {
    if item.text() != Some("all") {
        return Ok(item);
    }
    Ok(item.at.item(ItemContent::List(vec![item.at.map([("count", "all".into())])])))
}

pub(super) fn device_count(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let is_all = item.text().is_some_and(|text| text.eq_ignore_ascii_case("all"));
    Ok(if is_all { item.at.item(ItemContent::Integer(-1)) } else { item })
}

pub(super) fn device(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let Some(text) = item.text() else { return Ok(item) };
    let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => return Err(item.at.error("expected SOURCE[:TARGET[:PERMISSIONS]]")),
    };
    let target = if target.is_empty() { source } else { target };
    Ok(item.at.map([
        ("source", source.into()),
        ("target", target.into()),
        ("permissions", permissions.into()),
    ]))
}

/// Replaces the old `external: {name: x}`.
pub(super) fn external(mut item: ComposeItem) -> ComposeResult<ComposeItem> {
    let Some(external) = item.get("external").filter(|old| matches!(old.content, ItemContent::Map(_))) else {
        return Ok(item);
    };
    if let Some((_, other)) =
        external.entries().iter().find(|(key, _)| *key != "name" && !key.starts_with("x-"))
    {
        return Err(other.at.error("unknown key"));
    }
    if let Some(name) = external.get("name").cloned() {
        if item.get("name").is_some_and(|own| *own != name) {
            return Err(name.at.error("differs from the key name; keep only that, with external: true"));
        }
        item.entries_mut().insert("name".to_owned(), name);
    }
    item.set("external", true);
    Ok(item)
}

/// Reads `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`. A range becomes a list, with an entry for each port.
pub(super) fn port(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let Some(text) = item.spelled() else { return Ok(item) };
    let invalid = |reason: &str| item.at.error(format_args!("{:?} is not a port: {reason}", excerpt(&text)));
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let range =
            first.parse::<u16>().ok().zip(last.parse::<u16>().ok()).filter(|(first, last)| first <= last);
        range.ok_or_else(|| {
            invalid("expected [[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL], with numbers up to 65535")
        })
    };
    let mut parts = text.rsplitn(3, ':');
    let [target, published, address] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let (target, protocol) = target.split_once('/').unwrap_or((target, ""));
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(invalid("the protocol has to be tcp, udp or sctp"));
    }
    let address = unbracketed(address);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(invalid("what precedes the ports has to be an IP address"));
    }
    let (first, last) = range(target)?;
    let published = (!published.is_empty()).then(|| range(published)).transpose()?;
    if first != last && published.is_some_and(|(low, high)| high - low != last - first) {
        return Err(invalid("the ranges differ in length"));
    }
    let mut targets: Vec<u16> = (first..=last).collect();
    targets.sort_by_cached_key(u16::to_string);
    let ports = targets.into_iter().map(|target| {
        let number = ItemContent::Integer(target.into());
        let mut port = item.at.map([
            ("mode", "ingress".into()),
            ("target", number),
            ("protocol", protocol.as_str().into()),
        ]);
        match published {
            Some((low, high)) if first == last && low != high => {
                port.set("published", format!("{low}-{high}"))
            }
            Some((low, _)) => port.set("published", (low + (target - first)).to_string()),
            None => {}
        }
        if !address.is_empty() {
            port.set("host_ip", address);
        }
        port
    });
    Ok(item.at.item(ItemContent::List(ports.collect())))
}

/// The number of entries that [`port`] makes of a value, at most.
pub(super) fn port_count(item: &ComposeItem) -> usize {
    let target = item.text().and_then(|text| text.rsplit(':').next()?.split('/').next()?.split_once('-'));
    let length = target.and_then(|(first, last)| last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?));
    usize::from(length.unwrap_or(0)) + 1
}

/// Reads `[SOURCE:]TARGET[:OPTIONS]`.
pub(super) fn mount(item: ComposeItem) -> ComposeResult<ComposeItem> {
    let Some(text) = item.text() else { return Ok(item) };
    // One letter before a colon is a drive, as in `C:\data:/data`.
    let mut parts = Vec::new();
    let mut start = 0;
    for (offset, _) in text.match_indices(':') {
        if !(offset == start + 1 && text.as_bytes()[start].is_ascii_alphabetic()) {
            parts.push(&text[start..offset]);
            start = offset + 1;
        }
    }
    parts.push(&text[start..]);
    let (source, target, options) = match parts[..] {
        [target] if !target.is_empty() => ("", target, ""),
        [source, target] if !parts.contains(&"") => (source, target, ""),
        [source, target, options] if !parts.contains(&"") => (source, target, options),
        _ => {
            let form = "expected [SOURCE:]TARGET[:OPTIONS], with no part empty";
            return Err(item.at.error(format_args!("{:?} is not a mount: {form}", excerpt(text))));
        }
    };
    let is_bind = source.starts_with(['.', '/', '~']) || is_windows_path(source);
    let kind = if is_bind { "bind" } else { "volume" };
    let mut mount =
        item.at.map([("type", kind.into()), ("source", source.into()), ("target", clean(target).into())]);
    let no_options = || ItemContent::Map(Default::default());
    mount.set(kind, no_options());
    for option in options.split(',') {
        match option {
            "ro" | "rw" => mount.set("read_only", option == "ro"),
            "nocopy" => mount.or_set("volume", no_options()).set("nocopy", true),
            "z" | "Z" => mount.or_set("bind", no_options()).set("selinux", option),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                mount.or_set("bind", no_options()).set("propagation", option);
            }
            // Compose ignores the others, such as `cached`.
            _ => {}
        }
    }
    Ok(mount)
}
