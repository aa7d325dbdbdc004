//! The files that pages load. They are a part of the program.

use std::sync::LazyLock;

use super::vendored;

const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Our own files, with their content types.
const OWN: [(&str, &str, &str); 10] = [
    ("ui.css", STYLE, include_str!("../assets/ui.css")),
    ("ui.js", SCRIPT, include_str!("../assets/ui.js")),
    ("changes.js", SCRIPT, include_str!("../assets/changes.js")),
    ("charts.js", SCRIPT, include_str!("../assets/charts.js")),
    ("editor.js", SCRIPT, include_str!("../assets/editor.js")),
    ("form.js", SCRIPT, include_str!("../assets/form.js")),
    ("output.js", SCRIPT, include_str!("../assets/output.js")),
    ("terminal.css", STYLE, include_str!("../assets/terminal.css")),
    ("terminal.js", SCRIPT, include_str!("../assets/terminal.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// A checksum of the files, which is a part of their addresses: browsers keep them, and load them again after an upgrade.
static FINGERPRINT: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = crc32fast::Hasher::new();
    OWN.iter().for_each(|(_, _, text)| hasher.update(text.as_bytes()));
    vendored::checksums().for_each(|checksum| hasher.update(checksum));
    format!("{:08x}", hasher.finalize())
});

/// Returns the content type and the text of a file that pages load.
pub fn asset(name: &str) -> Option<(&'static str, &'static str)> {
    let own = OWN.iter().find(|(known, ..)| *known == name).map(|(_, kind, text)| (*kind, *text));
    own.or_else(|| Some((if name.ends_with(".css") { STYLE } else { SCRIPT }, vendored::text(name)?)))
}

/// Returns the address of a file that pages load.
pub fn asset_url(name: &str) -> String {
    format!("/ui/assets/{}/{name}", *FINGERPRINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_by_name_and_those_of_the_first_page_are_small() {
        let of_first_page = ["ui.css", "ui.js", "changes.js", "icon.svg"];
        let bytes: usize = of_first_page.iter().map(|name| asset(name).unwrap().1.len()).sum();
        assert!(bytes < 60_000, "{bytes} bytes: the first page has to stay below 100 kB");
        assert_eq!(asset("ui.css").map(|(kind, _)| kind), Some("text/css; charset=utf-8"));
        assert_eq!(asset("none"), None);
        assert!(asset_url("ui.js").ends_with("/ui.js"));
    }
}
