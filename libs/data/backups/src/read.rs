//! Reads the files of a snapshot, singly or as a tar archive.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fs_tree::tar_format::{
    END_OF_ARCHIVE, RECORD_BYTES, format_time, padding, pax_record, plain_header, write_headers, xattr_key,
};
use rustic_core::IndexedFullStatus;
use rustic_core::repofile::{Node, NodeType};
use rustix::fs::Timespec;
use tar::EntryType;

use crate::backend::Backend;
use crate::pipeline::{Blob, Pipeline};
use crate::source::SPECIAL_BITS;
use crate::watch::damaged;

/// A snapshot, with the index of its repository.
pub struct OpenSnapshot {
    pub(crate) repository: rustic_core::Repository<IndexedFullStatus>,
    pub(crate) root: Node,
    pub(crate) backend: Arc<Backend>,
}

/// Where files are written to.
struct Output<'a> {
    pipeline: Pipeline<'a>,
    /// A sample ends after this many more bytes.
    bytes_left: u64,
    /// The first paths of files with several names, by inode.
    linked: HashMap<u64, PathBuf>,
}

impl OpenSnapshot {
    fn write_to(
        &self,
        out: &mut dyn Write,
        write: impl FnOnce(&mut Output<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let pipeline = Pipeline::new(self.backend.clone(), self.repository.key(), out)?;
        let mut out = Output { pipeline, bytes_left: u64::MAX, linked: HashMap::new() };
        write(&mut out)?;
        out.pipeline.flush()
    }

    fn children(&self, node: &Node) -> io::Result<Vec<Node>> {
        node.subtree.map_or(Ok(Vec::new()), |tree| {
            Ok(self.backend.watch.explain(self.repository.get_tree(&tree))?.nodes)
        })
    }

    /// Returns the files at the top whose data the repository has.
    pub(crate) fn indexed_files(&self) -> io::Result<Vec<Node>> {
        let mut nodes = self.children(&self.root)?;
        nodes.retain(|node| {
            node.content.iter().flatten().all(|id| self.repository.get_index_entry(id).is_ok())
        });
        Ok(nodes)
    }

    /// Writes the content of the file at a path, or else a tar archive of what is there.
    pub fn write_path(&self, path: &str, out: &mut dyn Write) -> io::Result<()> {
        let mut node = self.root.clone();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let nodes = self.children(&node)?;
            node = nodes.iter().find(|node| *node.name() == *name).cloned().ok_or_else(|| {
                let others: Vec<&str> = nodes.iter().take(10).map(|node| node.name.as_str()).collect();
                io::Error::new(
                    ErrorKind::NotFound,
                    format!("the backup has no `{name}`; that directory has: {}", others.join(", ")),
                )
            })?;
        }
        match node.node_type {
            NodeType::File => self.write_to(out, |out| self.write_content(&node, out)),
            _ if node == self.root => self.write_volumes(&[], out),
            _ => self.write_to(out, |out| self.write_archive(&[node], out)),
        }
    }

    /// Writes an archive for volumes with these names. A single volume takes the data of any other single one.
    pub fn write_volumes(&self, names: &[String], out: &mut dyn Write) -> io::Result<()> {
        let mut nodes = self.children(&self.root)?;
        // `NAME+2` is the part of an instance.
        let stem = |node: &Node| node.name.split('+').next().unwrap_or_default().to_owned();
        let stems: BTreeSet<String> = nodes.iter().filter(|node| node.is_dir()).map(stem).collect();
        if let ([name], 1) = (names, stems.len()) {
            for node in nodes.iter_mut().filter(|node| node.is_dir() && node.name != *name) {
                node.name = node.name.replacen(&stem(node), name, 1);
            }
        }
        self.write_to(out, |out| self.write_archive(&nodes, out))
    }

    /// Decrypts and packs the first bytes as a restore would.
    pub(crate) fn restore_sample(&self, bytes_max: u64) -> io::Result<()> {
        self.write_to(&mut io::sink(), |out| {
            out.bytes_left = bytes_max;
            self.write_archive(&self.children(&self.root)?, out)
        })
    }

    fn write_archive(&self, nodes: &[Node], out: &mut Output<'_>) -> io::Result<()> {
        nodes.iter().try_for_each(|node| self.write_entry(Path::new(""), node, out))?;
        out.pipeline.write_all(END_OF_ARCHIVE)
    }

    fn write_content(&self, node: &Node, out: &mut Output<'_>) -> io::Result<()> {
        let mut size = 0;
        for id in node.content.iter().flatten() {
            if out.bytes_left == 0 {
                return Ok(());
            }
            let entry = self.backend.watch.explain(self.repository.get_index_entry(id))?;
            out.pipeline.write_blob(Blob {
                pack: *entry.pack,
                offset: entry.location.offset,
                length: entry.location.length,
                uncompressed_length: entry.location.uncompressed_length,
            })?;
            size += u64::from(entry.data_length());
            out.bytes_left = out.bytes_left.saturating_sub(entry.data_length().into());
        }
        if size == node.meta.size { Ok(()) } else { Err(damaged("a file has the wrong size")) }
    }

    fn write_entry(&self, parent: &Path, node: &Node, out: &mut Output<'_>) -> io::Result<()> {
        out.bytes_left = out.bytes_left.saturating_sub(RECORD_BYTES as u64);
        if out.bytes_left == 0 {
            return Ok(());
        }
        fs_tree::check_levels(parent)?;
        let path = parent.join(node.name());
        let meta = &node.meta;
        let first =
            (meta.links > 1).then(|| out.linked.entry(meta.inode).or_insert_with(|| path.clone()).clone());
        let first = first.filter(|first| *first != path);
        let kind = match node.node_type {
            NodeType::Socket => return Ok(()),
            _ if first.is_some() => EntryType::Link,
            NodeType::File => EntryType::Regular,
            NodeType::Dir => EntryType::Directory,
            NodeType::Symlink { .. } => EntryType::Symlink,
            NodeType::Dev { .. } => EntryType::Block,
            NodeType::Chardev { .. } => EntryType::Char,
            NodeType::Fifo => EntryType::Fifo,
        };
        let mode = meta.mode.unwrap_or_default();
        let special: u32 = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(unix, _)| unix).sum();
        let mut header = plain_header(kind, mode, if kind.is_file() { meta.size } else { 0 });
        header.set_mode(mode & 0o777 | special);
        header.set_uid(meta.uid.unwrap_or_default().into());
        header.set_gid(meta.gid.unwrap_or_default().into());
        if let NodeType::Dev { device } | NodeType::Chardev { device } = node.node_type {
            header.set_device_major(rustix::fs::major(device))?;
            header.set_device_minor(rustix::fs::minor(device))?;
        }
        let mtime = meta.mtime.unwrap_or_default();
        let mtime = Timespec { tv_sec: mtime.as_second(), tv_nsec: mtime.subsec_nanosecond().into() };
        let mut records = pax_record(b"mtime", format_time(mtime).as_bytes());
        for attribute in &meta.extended_attributes {
            records.extend(pax_record(
                &xattr_key(attribute.name.as_bytes()),
                attribute.value.as_deref().unwrap_or_default(),
            ));
        }
        let target = first
            .or_else(|| node.is_symlink().then(|| node.node_type.to_link().to_owned()))
            .unwrap_or_default();
        write_headers(&mut out.pipeline, header, &records, &path, target.as_os_str().as_bytes())?;
        if kind.is_file() {
            self.write_content(node, out)?;
            out.pipeline.write_all(padding(meta.size))?;
        }
        self.children(node)?.iter().try_for_each(|child| self.write_entry(&path, child, out))
    }
}
