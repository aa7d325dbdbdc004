//! Checks what `docker image save` has written.
//!
//! With the containerd store, Docker leaves out a layer that it has only in unpacked form, and still exits with 0 (moby/moby#49473).
//! Agents would load such an archive, and its containers would lack their files.

use std::path::Path;

use anyhow::{Context, ensure};
use blobs::{BlockSource, Scan};
use serde::Deserialize;

/// An entry of `manifest.json`, with paths in the archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    layers: Option<Vec<String>>,
}

/// Fails unless the archive has the configuration and all layers of its image.
pub(super) fn check_whole(archive: &Scan) -> anyhow::Result<()> {
    let advice = "so nothing was pushed. Docker's containerd store saves only the layers that it has downloaded or built itself: \
                  remove the image and its base image, and build it again with `--pull`";
    let images = read_manifest(archive)
        .filter(|images| !images.is_empty())
        .with_context(|| format!("the archive from `docker image save` lists no image, {advice}"))?;
    for image in images {
        for path in image.layers.iter().flatten().chain([&image.config]) {
            let is_there = archive.tree.entry(Path::new(path)).is_some();
            ensure!(is_there, "the archive from `docker image save` lacks {path}, {advice}");
        }
    }
    Ok(())
}

fn read_manifest(mut archive: &Scan) -> Option<Vec<SavedImage>> {
    let blocks: Vec<_> = archive.tree.entry(Path::new("manifest.json"))?.blocks().collect();
    let mut text = Vec::new();
    for block in blocks {
        text.extend(archive.read_block(block).ok()??);
    }
    serde_json::from_slice(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(files: &[&str]) -> anyhow::Result<()> {
        let manifest = r#"[{"Config": "blobs/c", "RepoTags": null, "Layers": ["blobs/1", "blobs/2"]}]"#;
        let mut archive = tar::Builder::new(Vec::new());
        for name in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(manifest.len() as u64);
            header.set_mode(0o644);
            archive.append_data(&mut header, name, manifest.as_bytes()).unwrap();
        }
        check_whole(
            &blobs::scan_tar(&archive.into_inner().unwrap()[..], tempfile::tempfile().unwrap()).unwrap(),
        )
    }

    #[test]
    fn an_archive_is_refused_if_it_lacks_a_part_of_its_image() {
        checked(&["blobs/1", "blobs/2", "blobs/c", "manifest.json"]).unwrap();
        for (files, cause) in [
            (["blobs/2", "blobs/c", "manifest.json"], "lacks blobs/1"),
            (["blobs/1", "blobs/2", "manifest.json"], "lacks blobs/c"),
            (["blobs/1", "blobs/2", "blobs/c"], "lists no image"),
        ] {
            let error = checked(&files).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
