//! The files that pages load. They are a part of the program.

use std::io::Read;
use std::sync::LazyLock;

use flate2::read::GzDecoder;

const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Our own files, with their content types.
const OWN: [(&str, &str, &str); 8] = [
    ("ui.css", STYLE, include_str!("../assets/ui.css")),
    ("ui.js", SCRIPT, include_str!("../assets/ui.js")),
    ("changes.js", SCRIPT, include_str!("../assets/changes.js")),
    ("charts.js", SCRIPT, include_str!("../assets/charts.js")),
    ("editor.js", SCRIPT, include_str!("../assets/editor.js")),
    ("form.js", SCRIPT, include_str!("../assets/form.js")),
    ("output.js", SCRIPT, include_str!("../assets/output.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// The chart library, as `npm pack uplot` saves it.
const UPLOT_PACKAGE: &[u8] = include_bytes!("../../vendor/uplot-1.6.32.tgz");

/// The files of that package that pages load.
static UPLOT: LazyLock<[(&str, &str, String); 2]> = LazyLock::new(|| {
    [
        ("uplot.css", STYLE, "package/dist/uPlot.min.css"),
        ("uplot.js", SCRIPT, "package/dist/uPlot.iife.min.js"),
    ]
    .map(|(name, kind, path)| (name, kind, unpacked(path).expect("the package has the file")))
});

/// A checksum of the files, which is a part of their addresses: browsers keep them, and load them again after an upgrade.
static FINGERPRINT: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = crc32fast::Hasher::new();
    OWN.iter().for_each(|(_, _, text)| hasher.update(text.as_bytes()));
    hasher.update(UPLOT_PACKAGE);
    format!("{:08x}", hasher.finalize())
});

fn unpacked(path: &str) -> Option<String> {
    let mut package = tar::Archive::new(GzDecoder::new(UPLOT_PACKAGE));
    let mut file = package.entries().ok()?.flatten().find(|file| *file.path_bytes() == *path.as_bytes())?;
    let mut text = String::new();
    file.read_to_string(&mut text).ok().map(|_| text)
}

/// Returns the content type and the text of a file that pages load.
pub fn asset(name: &str) -> Option<(&'static str, &'static str)> {
    let own = OWN.iter().find(|(known, ..)| *known == name).map(|(_, kind, text)| (*kind, *text));
    own.or_else(|| UPLOT.iter().find(|(known, ..)| *known == name).map(|(_, kind, text)| (*kind, &**text)))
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

    #[test]
    fn uplot_comes_out_of_its_package_and_has_its_licence_beside_it() {
        assert!(asset("uplot.js").unwrap().1.contains("var uPlot="));
        assert!(asset("uplot.css").unwrap().1.starts_with(".uplot"));
        assert_eq!(unpacked("package/LICENSE").unwrap(), include_str!("../../vendor/uplot-LICENSE"));
    }
}
