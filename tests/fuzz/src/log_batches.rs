//! The batches of an agent's log archive, which a crash or a disk may have damaged.

use log_archive::{Batch, LogCursor, LogSource};

pub(crate) fn decode(mut input: &[u8]) {
    log_archive::otlp::rejected_records(input);
    while let Some(batch) = Batch::<LogSource>::decode(&mut input) {
        assert_eq!(Batch::decode(&mut &batch.encode()[..]), Some(batch));
    }
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let task = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().expect("it is a task id");
    let file = spec::wire::LogFile::Stdout;
    let source =
        LogSource { task, file, version: Default::default(), container: "main".into(), is_main: true };
    let mut batch = Batch::new(source, LogCursor::default());
    batch.push(1, b"hello\n");
    vec![batch.encode()]
}
