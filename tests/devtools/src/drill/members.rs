//! `cargo xtask drill --members`: a shop on `examples/postgres-ha` loses machines, and no acknowledged commit.
//!
//! One visitor comes through the front door, whose address keepalived holds. Each machine has another one, so orders arrive on both
//! sides of a cut. `files/bin/members` has the commands.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::cargo::{self, output_of};
use harness::{debian, python};
use parking_lot::Mutex;

use super::laptop::{Laptop, items, now, pause};
use super::recovery;

/// What the Dockerfiles of the examples install.
const PACKAGES: &str = "apt,curl,etcd-client,etcd-server,postgresql-17,python3-click,python3-dateutil,python3-etcd,python3-pip,\
    python3-prettytable,python3-psutil,python3-psycopg2,python3-yaml,python3-ydiff,redis-server,tini";
const PATRONI: &str = "patroni==4.1.6";
const DOOR: &str = "door";
/// The longest wait of a visitor after a cut, and that with the quick setting or during planned work.
const USUAL_WAIT: Duration = Duration::from_secs(30);
const QUICK_WAIT: Duration = Duration::from_secs(10);
const RECOVERY_TIME: Duration = Duration::from_secs(300);

/// Returns the arguments of `members prepare`. The first call needs a network.
pub(super) fn download() -> anyhow::Result<[PathBuf; 4]> {
    let wheels = cargo::root().join("target/xtask").join(PATRONI);
    if wheels.read_dir().map_or(0, Iterator::count) == 0 {
        let mut pip = Command::new(python::plain_interpreter()?);
        output_of(pip.args(["-m", "pip", "download", "--no-deps", PATRONI, "-d"]).arg(&wheels))?;
    }
    Ok([
        cargo::root(),
        debian::system_of("trixie", PACKAGES)?,
        debian::system("keepalived,curl,iputils-arping")?,
        wheels,
    ])
}

/// An order that the shop has acknowledged.
#[derive(Clone)]
struct Order {
    /// It begins with the visitor.
    id: String,
    sent: Instant,
    committed: Instant,
}

struct Shop<'a> {
    laptop: &'a Laptop,
    orders: Mutex<Vec<Order>>,
    /// The steps in which a visitor has waited too long.
    slow: Mutex<Vec<String>>,
}

/// Plays so many cuts, the second half with the quick setting, and then the other steps.
pub(super) fn run(laptop: &Laptop, cuts: usize, seed: u64) -> anyhow::Result<()> {
    println!("installing a cluster");
    output_of(laptop.machines.command("members").arg("prepare").args(download()?))?;
    laptop.act_patiently("members install")?;
    let (shop, is_over) =
        (&Shop { laptop, orders: Mutex::default(), slow: Mutex::default() }, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        for (visitor, host) in laptop.machines.names.iter().map(String::as_str).zip(10..).chain([(DOOR, 200)])
        {
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    shop.order(visitor, host);
                    std::thread::sleep(Duration::from_millis(200));
                }
            });
        }
        let played = shop.play(cuts, &mut fastrand::Rng::with_seed(seed));
        is_over.store(true, Relaxed);
        played
    })?;
    let slow = shop.slow.lock().join(", ");
    ensure!(slow.is_empty(), "no order was lost, but a visitor waited too long: {slow}");
    Ok(())
}

impl Shop<'_> {
    fn play(&self, cuts: usize, rng: &mut fastrand::Rng) -> anyhow::Result<()> {
        let laptop = self.laptop;
        self.recover()?;
        self.bad_day()?;
        self.cut_often(cuts / 2, USUAL_WAIT, rng)?;
        self.plan("members update")?;
        self.cut_often(cuts - cuts / 2, QUICK_WAIT, rng)?;
        self.plan("clusterctl reboot --yes")?;

        let dead = self.primary()?;
        self.cut(&format!("machine {dead} off"))?;
        laptop.act_patiently(&format!("members replace {dead}"))?;
        println!("after `machines replace`: three members, with all {} orders", self.recover()?);

        let saved = self.orders.lock().clone();
        laptop.act_patiently("members backup")?;
        for restore in ["members load-dump", "members restore"] {
            laptop.act_patiently(restore)?;
            self.orders.lock().clone_from(&saved);
            self.recover()?;
            println!(
                "after `{restore}`: three members, with the {} orders from before the backup",
                saved.len()
            );
        }
        laptop.act_patiently("members redis")?;
        println!("Redis has failed over; the database has all {} orders", self.recover()?);
        Ok(())
    }

    /// What a second failure, or a mistake, does to members.
    fn bad_day(&self) -> anyhow::Result<()> {
        let laptop = self.laptop;
        let full = self.primary()?;
        self.watch(&format!("members fill {full}"), USUAL_WAIT)?;

        self.watch("members wrong-password", QUICK_WAIT)?;
        laptop.act_patiently("members set-password")?;
        println!("after a change of the password: three members, with all {} orders", self.recover()?);

        for survivor in ["primary", "standby"] {
            laptop.act(&format!("members leave-only {survivor}"))?;
            recovery::follow(laptop, "members rent")?;
            let orders = self.recover()?;
            ensure!(
                items(&laptop.json("masters")["masters"]).count() == 3,
                "the steps end before there are three masters"
            );
            println!(
                "after the loss of all but a {survivor}: three masters and three members, with all {orders} orders"
            );
        }

        laptop.act_patiently("members jump")?;
        println!("after a clock that was ahead: the latest dump, and all {} orders", self.recover()?);
        Ok(())
    }

    fn cut_often(&self, count: usize, limit: Duration, rng: &mut fastrand::Rng) -> anyhow::Result<()> {
        let mut waits = Vec::new();
        for round in 0..count {
            let (machine, (begin, end)) = (self.primary()?, [("off", "on"), ("unplug", "plug")][round % 2]);
            let has_all = round % 4 < 2;
            if has_all {
                self.laptop.act(&format!("members gather {machine}"))?;
            }
            let wait = self.cut(&format!("machine {machine} {begin}"))?;
            pause(rng.u64(..8))?;
            self.laptop.act(&format!("machine {machine} {end}"))?;
            let roles = if has_all { ", with both leaders and the door" } else { "" };
            self.judge(&format!("{begin} {machine}{roles}"), wait, limit)?;
            waits.push(wait);
        }
        waits.sort();
        if let Some(worst) = waits.last() {
            println!(
                "{count} cuts: median {:.1?}, worst {worst:.1?}",
                (waits[(count - 1) / 2] + waits[count / 2]) / 2
            );
        }
        Ok(())
    }

    /// Returns the time until the next order through the front door is committed.
    fn cut(&self, command: &str) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.laptop.act(command)?;
        let cut_at = Instant::now();
        Ok(patiently(|| self.next_commit(DOOR, cut_at))? - began)
    }

    fn plan(&self, command: &str) -> anyhow::Result<()> {
        self.watch(command, QUICK_WAIT)
    }

    /// Runs a command, and judges the longest time between two commits through the front door.
    fn watch(&self, command: &str, limit: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        self.laptop.act_patiently(command)?;
        self.recover()?;
        let orders = self.orders.lock().clone();
        let times = Vec::from_iter(
            orders.iter().filter(|order| order.id.starts_with(DOOR)).map(|order| order.committed),
        );
        let longest = times.windows(2).filter(|pair| pair[1] > began).map(|pair| pair[1] - pair[0]).max();
        self.judge(command, longest.context("no order was committed")?, limit)
    }

    fn judge(&self, step: &str, wait: Duration, limit: Duration) -> anyhow::Result<()> {
        println!("{step}: writes paused for {wait:.1?}; all {} orders are there", self.recover()?);
        self.slow.lock().extend((wait > limit).then(|| step.to_owned()));
        Ok(())
    }

    /// Waits for three members, and for a commit from each machine's pool. Returns the number of orders, if none is lost.
    fn recover(&self) -> anyhow::Result<usize> {
        let since = Instant::now();
        let (acknowledged, stored) = patiently(|| {
            for visitor in
                self.laptop.ask("members whole").context("not all members are healthy")?.lines().chain([DOOR])
            {
                self.next_commit(visitor, since)?;
            }
            let acknowledged = self.orders.lock().clone();
            Ok((acknowledged, self.laptop.ask("members orders")?))
        })?;
        let stored = BTreeSet::from_iter(stored.lines());
        let lost =
            Vec::from_iter(acknowledged.iter().map(|order| &*order.id).filter(|id| !stored.contains(id)));
        ensure!(lost.is_empty(), "acknowledged orders are lost: {lost:?}");
        Ok(acknowledged.len())
    }

    fn primary(&self) -> anyhow::Result<String> {
        Ok(self.laptop.ask("members primary")?.trim().to_owned())
    }

    fn next_commit(&self, visitor: &str, after: Instant) -> anyhow::Result<Instant> {
        let orders = self.orders.lock();
        let next = orders.iter().find(|order| order.sent > after && order.id.starts_with(visitor));
        Ok(next.with_context(|| format!("no order through {visitor} is committed"))?.committed)
    }

    /// `host` is the end of a public address.
    fn order(&self, visitor: &str, host: u8) {
        let (id, sent) = (format!("{visitor}-{}", now().millis()), Instant::now());
        let ask = || {
            if visitor == DOOR {
                let (to, url) = (format!("::198.51.100.{host}"), format!("https://shop.internal/{id}"));
                return output_of(self.laptop.machines.command("curl").args([
                    "-sSkm1",
                    "--connect-to",
                    &to,
                    &url,
                ]));
            }
            let mut stream =
                TcpStream::connect_timeout(&([198, 51, 100, host], 8000).into(), Duration::from_secs(1))?;
            // It outlasts a cut, so a commit that the old primary acknowledges late still counts.
            stream.set_read_timeout(Some(USUAL_WAIT))?;
            stream.write_all(format!("GET /{id} HTTP/1.0\r\n\r\n").as_bytes())?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            Ok(answer)
        };
        let answer = ask().unwrap_or_else(|error| error.to_string());
        self.laptop.log("visitors.log", &format!("{id} {answer:?}"));
        if answer.ends_with("committed") {
            self.orders.lock().push(Order { id, sent, committed: Instant::now() });
        }
    }
}

fn patiently<T>(attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < RECOVERY_TIME => pause(2)?,
            result => return result,
        }
    }
}
