//! `cargo xtask drill`: runs a shop on three machines while things go wrong, and judges Gantry by five rules.
//!
//! It uses only the CLI and ordinary settings, so it also runs against a release. `docs/testing.md` describes it.

mod inspection;
mod known;
mod laptop;
mod members;
mod operator;
mod plan;
mod recovery;
mod restores;
mod round;
mod rules;
mod steps;
mod team;
mod witnesses;

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::ensure;
use faults::machines::SshMachines;
use faults::namespace;
use harness::cargo::{self, Profile, output_of};
use harness::{S3Server, debian, last_release, packages, stop};

use self::known::KnownFailure;
use self::laptop::Laptop;
use self::plan::{PAIRS, Plan};
use self::round::Site;
use self::rules::{Finding, RESOURCES};
use self::witnesses::Witnesses;

/// Options of `cargo xtask drill`.
#[derive(clap::Args)]
pub struct DrillArgs {
    /// Picks the steps, their times and the file systems. With an even seed, the database fails over automatically. [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Start no round after this many minutes.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The `clusterctl` to test. [default: a build of this checkout]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Play these rounds instead of the seed's, such as `backup,move+power-cut@mirror`.
    #[arg(long, value_delimiter = ',')]
    rounds: Vec<Plan>,
    /// Play the round of each known failure, to check that it still fails.
    #[arg(long, conflicts_with = "rounds")]
    known: bool,
    /// Run the shop on examples/postgres-ha instead, and cut off its primary this many times.
    #[arg(long, value_name = "CUTS", num_args = 0..=1, default_missing_value = "20", conflicts_with_all = ["rounds", "known", "minutes"])]
    members: Option<usize>,
    /// After a failure, leave the machines running until Ctrl-C.
    #[arg(long)]
    keep: bool,
}

/// Runs the command. Fails if a rule is broken in a way that is not known.
pub fn run(args: &DrillArgs) -> anyhow::Result<ExitCode> {
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    let known = KnownFailure::all()?;
    let plans = args.plans(seed, &known);
    let old = plans.iter().any(is_upgrade).then(last_release).transpose()?;
    let postgres = debian::system("postgresql,busybox-static,systemd,python3-psycopg2")?;
    let [built, word2vec] =
        ["clusterctl", "word2vec"].map(|name| cargo::programs_dir(Profile::Dev).join(name));
    let Some(home) = namespace::current_scratch() else {
        packages::ensure_programs(&[("jq", "jq"), ("openssl", "openssl")])?;
        SshMachines::download()?;
        S3Server::programs()?;
        harness::docker::registry_program()?;
        args.members.map(|_| members::download()).transpose()?;
        if args.program.is_none() || !word2vec.exists() {
            cargo::build(&["clusterctl", "word2vec"], Profile::Dev)?;
        }
        let seed = args.seed.is_none().then(|| format!("--seed={seed}").into());
        let status = namespace::run_inside(&Vec::from_iter(std::env::args_os().skip(1).chain(seed)))?;
        return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    };
    namespace::initialize()?;
    let logs = cargo::scratch_dir(&format!("drill-{seed}"))?;
    println!("seed {seed}; the logs are in {}", logs.display());
    let laptop = Laptop::new(&home, args.program.as_ref().unwrap_or(&built), [word2vec, postgres], logs)?;
    if let Some(old) = old {
        // One more byte makes it another build, also if the release itself is tested.
        output_of(laptop.machines.command("sh").args(["-ec", "strip \"$0\" -o old; echo >>old"]).arg(old))?;
    }
    let mut drill =
        Drill { args, seed, known, plans, began: Instant::now(), played: Vec::new(), failures: 0 };
    if let Some(cuts) = args.members {
        let Err(error) = members::run(&laptop, cuts, seed) else { return Ok(ExitCode::SUCCESS) };
        println!("  FAILED: {error:#}");
        drill.keep(&laptop);
        return Ok(ExitCode::FAILURE);
    }
    while drill.next_plan().is_some() {
        Witnesses::attend(&laptop, |witnesses| drill.play_on_new_cluster(witnesses))?;
        laptop.ask("for name in m1 m2 m3 m4; do machine $name off; done")?;
    }
    print_coverage(&drill.played)?;
    ensure!(drill.failures == 0, "{} of {} rounds have failed", drill.failures, drill.played.len());
    Ok(ExitCode::SUCCESS)
}

impl DrillArgs {
    fn plans(&self, seed: u64, known: &[KnownFailure]) -> VecDeque<Plan> {
        if self.known {
            return known.iter().map(|it| it.recipe).collect();
        }
        if !self.rounds.is_empty() || self.members.is_some() {
            return self.rounds.clone().into();
        }
        // No round takes less than a minute. The second checks one entry of the known failures.
        let mut plans =
            VecDeque::from_iter((0..=self.minutes as usize).map(|round| Plan::of_seed(seed, round)));
        if let Some(index) = (seed as usize).checked_rem(known.len()) {
            plans.insert(1, known[index].recipe);
        }
        plans
    }
}

fn is_upgrade(plan: &Plan) -> bool {
    plan.steps().contains(&"upgrade")
}

struct Drill<'a> {
    args: &'a DrillArgs,
    seed: u64,
    known: Vec<KnownFailure>,
    plans: VecDeque<Plan>,
    began: Instant,
    played: Vec<Plan>,
    failures: usize,
}

impl Drill<'_> {
    fn next_plan(&self) -> Option<Plan> {
        let is_timed = self.args.rounds.is_empty() && !self.args.known && !self.played.is_empty();
        self.plans
            .front()
            .copied()
            .filter(|_| !is_timed || self.began.elapsed().as_secs() / 60 < self.args.minutes)
    }

    /// Plays rounds until one leaves the cluster unfit, or the next one needs the last release.
    fn play_on_new_cluster(&mut self, witnesses: &Witnesses<'_>) -> anyhow::Result<()> {
        println!("installing a cluster");
        let (laptop, first) = (witnesses.laptop, self.played.len());
        let program = if self.plans.front().is_some_and(is_upgrade) { "~/old" } else { "~/new" };
        let mut site = Site::install(witnesses, program, self.seed).inspect_err(|_| self.keep(laptop))?;
        while let Some(plan) = self.next_plan().filter(|plan| self.played.len() == first || !is_upgrade(plan))
        {
            self.played.extend(self.plans.pop_front());
            println!("round {} at {} s: {plan}", self.played.len(), self.began.elapsed().as_secs());
            laptop.log("commands.log", &format!("ROUND {plan}"));
            laptop.transcript.lock().clear();
            let is_fit = site.play(&plan);
            ensure!(!stop::requested(), "interrupted");
            let findings = std::mem::take(&mut witnesses.records().findings);
            let is_fit = is_fit.inspect_err(|error| println!("  FAILED: {error:#}"));
            if !self.judge(&plan, &findings) || is_fit.is_err() {
                self.failures += 1;
                println!("  The commands were:\n    {}", laptop.transcript.lock().join("\n    "));
                let rounds = Vec::from_iter(self.played[first..].iter().map(Plan::to_string)).join(",");
                let program =
                    self.args.program.as_ref().map_or(String::new(), |it| format!(" --program {it:?}"));
                println!(
                    "  To repeat them: cargo xtask drill --seed {}{program} --rounds {rounds} --keep",
                    self.seed
                );
                self.keep(laptop);
            }
            let (Ok(true), Some(used)) = (is_fit, site.resources.last()) else { break };
            let used = used.iter().zip(RESOURCES).map(|(count, (name, _))| format!("{count} {name}"));
            println!("  {}", Vec::from_iter(used).join(", "));
        }
        Ok(())
    }

    /// Prints the findings of a round, and returns whether it has passed.
    fn judge(&self, plan: &Plan, findings: &[Finding]) -> bool {
        let mut has_passed = true;
        for finding in findings {
            let is_known = self.known.iter().any(|entry| entry.excuses(plan, finding));
            println!("  {}: {finding}", if is_known { "known" } else { "FAILED" });
            has_passed &= is_known;
        }
        for entry in self.known.iter().filter(|entry| entry.is_gone(plan, findings)) {
            println!("  FAILED: `{}` was not found: delete it from known-failures.txt", entry.pattern);
            has_passed = false;
        }
        has_passed
    }

    fn keep(&self, laptop: &Laptop) {
        if self.args.keep {
            let home = laptop.machines.home.display();
            // The name of the directory ends with the process that has started `unshare`, whose child is inside.
            let outside = home.to_string().rsplit('-').next().unwrap_or_default().to_owned();
            println!(
                "  To sit at the laptop: nsenter -at $(pgrep -P $(pgrep -P {outside})) env -iC {home}/shop HOME={home} PATH={home}/bin:$PATH bash"
            );
            while laptop::pause(1).is_ok() {}
        }
    }
}

/// Prints the pairs that this run has covered, and those of all runs in this checkout.
fn print_coverage(played: &[Plan]) -> anyhow::Result<()> {
    let file = cargo::root().join("target/xtask/drill-pairs.txt");
    let own = BTreeSet::from_iter(played.iter().filter_map(Plan::pair));
    let mut all = own.clone();
    all.extend(fs::read_to_string(&file).unwrap_or_default().lines().map(str::to_owned));
    println!("covered: {}", Vec::from_iter(own).join(" "));
    println!("with earlier runs, {} of {PAIRS} pairs: {}", all.len(), file.display());
    Ok(fs::write(file, String::from_iter(all.iter().map(|pair| format!("{pair}\n"))))?)
}
