//! The records of requests that an ingress leaves for its agent, which a crash may have cut anywhere.

use routes::requests::{RequestRecord, SpoolLine, Spooled};

pub(crate) fn read(input: &[u8]) {
    for line in input.split_inclusive(|byte| *byte == b'\n').filter_map(SpoolLine::read) {
        let Spooled::Record(text) = line.content else { continue };
        let Some(record) = RequestRecord::read(text) else { continue };
        let mut written = Vec::new();
        record.write(&mut written);
        assert_eq!(RequestRecord::read(&written), Some(record));
    }
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let record = RequestRecord { id: "a1", status: 504, method: "GET", path: "/cart", ..Default::default() };
    let mut spool = Vec::new();
    SpoolLine::write_record(1, "/shop/web", &record, &mut spool);
    SpoolLine::write_gap(2, 3, "/shop/web", false, &mut spool);
    vec![spool]
}
