//! Writes the records of requests as JSON too, for programs on the machine that read a file.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use routes::requests::{RequestRecord, SpoolLine, Spooled};
use serde_json::json;

use crate::limits::ACCESS_LOG_BYTES_MAX;

/// Opens the file each time, because a predecessor or the operator may have rotated it.
pub(super) fn append<'a>(dir: &Path, lines: impl Iterator<Item = SpoolLine<'a>>) -> io::Result<()> {
    let mut lines = Vec::from_iter(lines);
    lines.sort_by_key(|line| line.time);
    let text: String = lines.iter().filter_map(as_json).collect();

    let path = dir.join("access.log");
    let mut file = super::open_private(&path)?;
    file.write_all(text.as_bytes())?;
    if file.metadata()?.len() >= ACCESS_LOG_BYTES_MAX {
        fs::rename(&path, path.with_extension("log.1"))?;
    }
    Ok(())
}

fn as_json(line: &SpoolLine<'_>) -> Option<String> {
    let Spooled::Record(record) = line.content else { return None };
    let record = RequestRecord::read(record)?;
    let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let json = json!({
        "time": (line.time / 1_000_000) as f64 / 1e3,
        "id": record.id,
        "client": record.client,
        "method": record.method,
        "host": record.host,
        "path": record.path,
        "protocol": record.protocol,
        "status": record.status,
        "bytes": record.bytes,
        "seconds": record.micros as f64 / 1e6,
        "app": unless_empty(line.app),
        "backend": unless_empty(record.backend),
        "task": unless_empty(record.task),
        "error": unless_empty(record.error),
    });
    Some(format!("{json}\n"))
}
