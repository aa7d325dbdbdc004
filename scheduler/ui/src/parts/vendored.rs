//! The script libraries that pages load. `vendor` has their packages as `npm pack` saves them.

use std::io::Read;
use std::sync::OnceLock;

use flate2::read::GzDecoder;

static UPLOT: &[u8] = include_bytes!("../../vendor/uplot-1.6.32.tgz");
static XTERM: &[u8] = include_bytes!("../../vendor/xterm-xterm-6.0.0.tgz");
static XTERM_FIT: &[u8] = include_bytes!("../../vendor/xterm-addon-fit-0.11.0.tgz");

/// A file's name in addresses, its package, its path there, and its text after the first request.
type PackedFile = (&'static str, &'static [u8], &'static str, OnceLock<Option<String>>);

static FILES: [PackedFile; 5] = [
    ("uplot.css", UPLOT, "package/dist/uPlot.min.css", OnceLock::new()),
    ("uplot.js", UPLOT, "package/dist/uPlot.iife.min.js", OnceLock::new()),
    ("xterm.css", XTERM, "package/css/xterm.css", OnceLock::new()),
    ("xterm.js", XTERM, "package/lib/xterm.mjs", OnceLock::new()),
    ("xterm-fit.js", XTERM_FIT, "package/lib/addon-fit.mjs", OnceLock::new()),
];

pub(super) fn text(name: &str) -> Option<&'static str> {
    let (_, package, path, text) = FILES.iter().find(|(known, ..)| *known == name)?;
    text.get_or_init(|| unpacked(package, path)).as_deref()
}

/// Returns the checksum and length that end each gzip file. Hashing whole packages would page them into memory.
pub(super) fn checksums() -> impl Iterator<Item = &'static [u8; 8]> {
    FILES.iter().filter_map(|(_, package, ..)| package.last_chunk())
}

fn unpacked(package: &[u8], path: &str) -> Option<String> {
    let mut package = tar::Archive::new(GzDecoder::new(package));
    let mut file = package.entries().ok()?.flatten().find(|file| *file.path_bytes() == *path.as_bytes())?;
    let mut text = String::new();
    file.read_to_string(&mut text).ok().map(|_| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_come_out_of_their_packages_and_have_their_licences_beside_them() {
        assert!(text("uplot.js").unwrap().contains("var uPlot="));
        assert!(text("uplot.css").unwrap().starts_with(".uplot"));
        assert!(text("xterm.css").unwrap().contains(".xterm"));
        assert!(text("xterm.js").unwrap().contains(" as Terminal}"));
        assert!(text("xterm-fit.js").unwrap().contains(" as FitAddon}"));
        for (package, licence) in [
            (UPLOT, include_str!("../../vendor/uplot-LICENSE")),
            (XTERM, include_str!("../../vendor/xterm-xterm-LICENSE")),
            (XTERM_FIT, include_str!("../../vendor/xterm-addon-fit-LICENSE")),
        ] {
            assert_eq!(unpacked(package, "package/LICENSE").unwrap(), licence);
        }
    }
}
