//! Addresses that earlier releases served, and where their content is now. Browsers don't send the part after `#`, so a master
//! cannot redirect a section: it serves a list of links, and `site.js` follows the right one.

use super::markdown::{RenderedPage, escape, target_of};

/// Old addresses below `/docs`, with a link from the index to the new place. A page comes before its sections.
const MOVED: [(&str, &str); 29] = [
    ("first-app", "quick-start.md"),
    ("machines", "cluster.md"),
    ("names", "service-discovery.md"),
    ("releases", "deployments.md"),
    ("operations", "README.md"),
    ("operations#alerts-and-dashboards", "monitoring.md"),
    ("operations#backup-and-restore", "backup.md"),
    ("operations#certificates", "certificates.md"),
    ("operations#copy-the-data-of-an-app", "volumes.md#copy-data-to-a-new-app"),
    ("operations#host-ports", "networking.md#port-ranges"),
    ("operations#jobs", "jobs.md"),
    ("operations#logs-of-tasks", "logs.md"),
    ("operations#people-and-programs", "access-control.md"),
    ("operations#persistent-volumes", "volumes.md"),
    ("operations#recover", "backup.md#recover-from-a-lost-quorum"),
    ("operations#replace-a-master", "high-availability.md#replace-a-master"),
    ("operations#restart-or-remove-a-machine-that-runs-tasks", "node-maintenance.md"),
    ("operations#rolling-upgrade", "upgrades.md#rolling-upgrade"),
    ("operations#secrets", "secrets.md"),
    ("operations#settings-of-dns", "dns.md"),
    ("operations#the-way-back", "upgrades.md#downgrade"),
    ("operations#what-apps-may-use", "policies.md"),
    ("operations#what-happens-when", "node-failures.md"),
    ("operations#what-is-going-on-and-why", "troubleshooting.md"),
    ("operations#when-something-has-broken", "troubleshooting.md"),
    ("reference/clients", "compatibility.md"),
    ("reference/marathon", "compatibility.md"),
    ("reference/mesos-dns", "compatibility-dcos.md#mesos-dns"),
    ("reference/metronome", "compatibility-dcos.md#metronome"),
];

/// Returns the page that stands at an old address, or at that of its Markdown source.
pub(crate) fn page(path: &str) -> Option<RenderedPage> {
    let path = path.strip_suffix(".md").unwrap_or(path);
    let item = |(old, new): &(&str, &str)| {
        let (page, section) = old.split_once('#').unwrap_or((old, ""));
        let url = escape(&target_of("README.md", new).filter(|_| page == path)?);
        Some(format!("<li><a data-section=\"{section}\" href=\"{url}\">{url}</a></li>\n"))
    };
    let items: String = MOVED.iter().filter_map(item).collect();
    let title = "This page has moved";
    (!items.is_empty()).then(|| RenderedPage {
        title: title.to_owned(),
        headings: Vec::new(),
        html: format!("<h1>{title}</h1>\n<ul id=\"moved\">\n{items}</ul>\n"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::markdown::headings_of;
    use crate::{find, source};

    #[test]
    fn each_old_address_links_to_a_section_that_exists() {
        for (old, new) in MOVED {
            let (file, anchor) = new.split_once('#').unwrap_or((new, ""));
            let headings = headings_of(source(file).unwrap_or_else(|| panic!("{old}: there is no {file}")));
            assert!(anchor.is_empty() || headings.iter().any(|heading| heading.id == anchor), "{new}");
            let (path, section) = old.split_once('#').unwrap_or((old, ""));
            let html = String::from_utf8(find(path, "").unwrap().body.into_owned()).unwrap();
            let link =
                format!("data-section=\"{section}\" href=\"{}\"", target_of("README.md", new).unwrap());
            assert!(html.contains(&link), "{old}: {html}");
        }
    }
}
