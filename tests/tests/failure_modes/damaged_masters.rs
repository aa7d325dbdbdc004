//! Masters whose logs end with a damaged or a torn record.

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context, ensure};
use harness::{Daemon, MasterAddresses, ProcessCluster, RestClient, add_master_args, wait_for, wait_until};
use serde_json::json;

const SEGMENT_HEADER_BYTES: usize = 4096;
const FRAME_HEAD_BYTES: usize = 16;
const APP: &str = "/acknowledged";

/// Masters as processes, by number.
struct Masters {
    running: Vec<Option<Daemon>>,
    addresses: Vec<MasterAddresses>,
    cluster: ProcessCluster,
}

impl Masters {
    /// Starts masters, of which the first leads.
    fn new(count: usize) -> anyhow::Result<Self> {
        let addresses = (0..count).map(|_| MasterAddresses::free()).collect::<anyhow::Result<_>>()?;
        let running = (0..count).map(|_| None).collect();
        let mut masters = Self { running, addresses, cluster: ProcessCluster::new()? };
        for number in 0..count {
            masters.start(number)?;
            wait_until("the master", || masters.http(number).get("/v2/apps"))?;
        }
        wait_for("all masters to vote", || {
            Ok(masters.run(&["masters"])?.matches(" voter ").count() == count - 1)
        })?;
        Ok(masters)
    }

    fn http(&self, number: usize) -> SocketAddr {
        self.addresses[number].http
    }

    fn run(&self, args: &[&str]) -> anyhow::Result<String> {
        let mut command = self.cluster.clusterctl(args)?;
        let output = command.env("CLUSTERCTL_MASTER", format!("http://{}", self.http(0))).output()?;
        Ok(String::from_utf8(output.stdout)?)
    }

    fn start(&mut self, number: usize) -> anyhow::Result<()> {
        let (name, mut command) = (format!("m{number}"), self.cluster.clusterctl(&[])?);
        let how =
            if number == 0 { "--bootstrap".to_owned() } else { format!("--join={}", self.addresses[0].rpc) };
        add_master_args(&mut command, &name, &self.cluster.path(&name), &self.addresses[number]).arg(how);
        self.running[number] = Some(Daemon::start(&mut command, &self.cluster.path(&format!("{name}.log")))?);
        Ok(())
    }

    fn kill(&mut self, number: usize) -> anyhow::Result<()> {
        self.running[number].take().context("it does not run")?.kill()
    }

    fn create_app(&self) -> anyhow::Result<()> {
        self.http(0).create_app(&json!({"id": APP, "cmd": "true", "instances": 0}))
    }

    fn wait_for_app(&self, number: usize) -> anyhow::Result<()> {
        wait_until("a leader", || self.http(number).get("/v2/apps"))?;
        self.http(number).app(APP).map(drop)
    }

    /// Changes the log of a master. `change` gets its bytes, and the place from the app's record to the end of the last one.
    fn damage(&self, number: usize, change: impl FnOnce(&mut [u8], Range<usize>)) -> anyhow::Result<()> {
        let path = self.cluster.path(&format!("m{number}/raft-00000001.log"));
        let mut bytes = fs::read(&path)?;
        let (mut at, mut with_app) = (SEGMENT_HEADER_BYTES, None);
        while bytes[at..at + FRAME_HEAD_BYTES] != [0; FRAME_HEAD_BYTES] {
            let payload = u32::from_le_bytes(bytes[at..at + 4].try_into()?) as usize;
            let end = at + (FRAME_HEAD_BYTES + payload).next_multiple_of(8);
            if bytes[at..end].windows(APP.len()).any(|part| part == APP.as_bytes()) {
                with_app.get_or_insert(at);
            }
            at = end;
        }
        change(&mut bytes, with_app.context("the log lacks the app")?..at);
        Ok(fs::write(path, bytes)?)
    }

    /// Waits until a master says once more that it waits for the first one.
    fn wait_until_it_waits(&self, number: usize, times: usize) -> anyhow::Result<()> {
        wait_for("the master to say why it waits", || {
            let log = self.cluster.log(&format!("m{number}"));
            Ok(log.lines().filter(|line| line.contains("does not vote yet") && line.contains("m0")).count()
                >= times)
        })
    }
}

/// Returns three masters that are off. The third lacks the app, and the second has lost it to `change`.
fn damaged_after_a_write(change: impl FnOnce(&mut [u8], Range<usize>)) -> anyhow::Result<Masters> {
    let mut masters = Masters::new(3)?;
    masters.run(&["masters", "transfer", "m0"])?;
    masters.kill(2)?;
    masters.create_app()?;
    masters.kill(1)?;
    masters.kill(0)?;
    masters.damage(1, change)?;
    Ok(masters)
}

#[test]
fn an_acknowledged_app_survives_a_flipped_bit_if_the_old_leader_starts_last() -> anyhow::Result<()> {
    let mut masters = damaged_after_a_write(|bytes, records| {
        // The commit index may have followed in a record of its own, which is lost too.
        let payload = usize::from(u16::from_le_bytes([bytes[records.start], bytes[records.start + 1]]));
        bytes[records.start + FRAME_HEAD_BYTES + payload..records.end].fill(0);
        bytes[records.start + 20] ^= 1;
    })?;
    masters.start(2)?;
    for starts in 1..=2 {
        masters.start(1)?;
        masters.wait_until_it_waits(1, starts)?;
        masters.kill(1)?;
    }
    masters.start(1)?;
    masters.start(0)?;
    (0..3).try_for_each(|number| masters.wait_for_app(number))
}

#[test]
fn a_master_with_a_zeroed_record_waits_until_it_is_recovered() -> anyhow::Result<()> {
    let mut masters = damaged_after_a_write(|bytes, records| bytes[records].fill(0))?;
    masters.start(2)?;
    masters.start(1)?;
    masters.wait_until_it_waits(1, 1)?;
    masters.kill(1)?;
    masters.kill(2)?;
    let mut recover =
        masters.cluster.clusterctl(&["masters", "recover", "--name", "m1", "--yes", "--data-dir"])?;
    let output = recover.arg(masters.cluster.path("m1")).output()?;
    ensure!(output.status.success(), "{output:?}");
    masters.start(1)?;
    wait_until("a leader", || masters.http(1).get("/v2/apps")).map(drop)
}

#[test]
fn masters_return_by_themselves_when_all_their_writes_are_torn() -> anyhow::Result<()> {
    for count in [1, 3] {
        let mut masters = Masters::new(count)?;
        masters.create_app()?;
        for number in 0..count {
            wait_until("the app on each master", || {
                masters.http(number).get("/v2/apps/acknowledged?stale=true")
            })?;
        }
        (0..count).try_for_each(|number| masters.kill(number))?;
        for number in 0..count {
            masters.damage(number, |bytes, records| bytes[records.end..records.end + 100].fill(7))?;
            masters.start(number)?;
        }
        (0..count).try_for_each(|number| masters.wait_for_app(number))?;
    }
    Ok(())
}
