//! The steps of the drill: what people do, and what happens to them. Each is a few shell commands on the laptop.
//!
//! The commands run in the shop's checkout. `{it}` is the machine that the round is about, `{other}` another member, `{db}` the
//! database's machine, `{not-db}` another member, and `{spare}` the machine outside the cluster.

/// What a command changes in the drill's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// Deploys the next version of the code. `{versions}` has its number, and those of the key and the password.
    Release(Secrets),
    Rollback,
    Down,
    Up,
    Backup,
    /// Gives up the writes since the last backup.
    Restore,
    /// Concerns particular machines. Nobody repeats it after one has died.
    Machines,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Secrets {
    Unchanged,
    New,
    /// The key of a colleague's checkout, which the usual one doesn't get.
    Foreign,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Line {
    pub command: &'static str,
    pub effect: Effect,
    /// Must succeed once the command has. It asks the machines, not Gantry.
    pub proof: &'static str,
    /// Whether failing is right. Other commands are repeated once the cluster has recovered.
    pub must_fail: bool,
    /// The refusal that says that an interrupted attempt has done the work. The proof is due all the same.
    pub done_before: Option<&'static str>,
}

pub(super) const fn line(command: &'static str, effect: Effect) -> Line {
    Line { command, effect, proof: "true", must_fail: false, done_before: None }
}

const fn on_machines(command: &'static str, proof: &'static str) -> Line {
    Line { proof, ..line(command, Effect::Machines) }
}

/// Something that people do.
#[derive(Debug)]
pub(super) struct Action {
    pub name: &'static str,
    pub lines: &'static [Line],
    /// What they do next, once the shop works again or no advice is left.
    pub then: &'static [Line],
}

const fn action(name: &'static str, lines: &'static [Line], then: &'static [Line]) -> Action {
    Action { name, lines, then }
}

const UP: &str = "edit good {versions} && clusterctl compose up --build";
pub(super) const RELEASE: Line = line(UP, Effect::Release(Secrets::New));
const FIX: Line = line(UP, Effect::Release(Secrets::Unchanged));
const CRASHING: Line =
    Line { command: "edit crashing {versions} && clusterctl compose up --build", must_fail: true, ..RELEASE };
/// A rollback names its release, so that it can be repeated.
const NOTE_RELEASE: Line = line(
    "clusterctl compose releases | awk '/current/ { print $1; exit }' | grep . >~/release",
    Effect::None,
);
const ROLLBACK: &str = "clusterctl compose rollback $(cat ~/release)";
const KILLED: Line = Line {
    command: "edit good {versions} && timeout -s KILL $(shuf -n 1 -i 5-40)e-1 clusterctl compose up --build; sleep 30; false",
    ..CRASHING
};
const OTHER_ENV: Line = Line {
    command: "clusterctl compose env import .env && clusterctl compose env set SITE=production && edit good {versions} && \
              cp -rT . ../colleague && cd ../colleague && echo SITE=development >.env && clusterctl compose up --build",
    proof: "! machine {db} run 'docker ps -q | xargs docker inspect | grep SITE=development'",
    ..FIX
};
const PROTECTED: Line = line(
    "clusterctl compose protect && ! clusterctl compose down -v && ! clusterctl compose restart db && clusterctl compose protect --off",
    Effect::None,
);
const SCHEDULE: Line = line(
    "clusterctl compose -f compose.yaml -f compose.override.yaml -f reports.yaml up && \
     timeout 150 sh -c 'until clusterctl compose ps | grep \"ticker.*last run succeeded\"; do sleep 5; done'",
    Effect::None,
);
const RESUME: Line = line(
    "clusterctl stop train; timeout 90 sh -c 'until clusterctl run --job train --resume --detach; do sleep 3; done'",
    Effect::None,
);
const ELASTIC: Line =
    line("clusterctl run --cpus 0.1 --instances 1:3 --grow-after 5s --priority -1 -- sleep 15", Effect::None);
const SWEEP: Line = line(
    "clusterctl run --cpus 0.1 --retries 3 --array 0-5 --backup-tasks -- 'sleep $((GANTRY_INDEX / 5 * 10))' | grep '6 of 6'",
    Effect::None,
);
const HISTORY: Line = line("clusterctl runs --since 1h | grep SUCCESS", Effect::None);
/// Its orders fail, which stops it. But if the round has the database down meanwhile, no release is blamed.
const WRONG: Line =
    Line { command: "edit wrong {versions} && clusterctl compose up --build; false", must_fail: true, ..FIX };
const FOREIGN: Line = line(
    "cp -rT . ../colleague && cd ../colleague && edit good {versions} && clusterctl compose up --build",
    Effect::Release(Secrets::Foreign),
);
const OWN_KEY: Line =
    Line { command: "edit good {versions} && clusterctl compose up --build --keep-local shop/key", ..FIX };
pub(super) const BACKUP: Line = line("clusterctl backups run", Effect::Backup);
const RESTORE: Line = line("sleep 5; clusterctl backups restore /shop", Effect::Restore);
const REHEARSE: Line = line("rehearse {spare}", Effect::Machines);
const DOWN: Line = Line { proof: "! visit /versions -f", ..line("clusterctl compose down", Effect::Down) };
const REOPEN: Line = line("clusterctl compose up", Effect::Up);
const MOVE: Line = Line {
    done_before: Some("is on {not-db} already"),
    ..on_machines("clusterctl volumes move /shop/data --to {not-db}", "! machine {db} run 'pgrep postgres'")
};
const DRAIN: Line = on_machines(
    "clusterctl agents drain {it} --move-volumes --deadline 90s",
    // On a dead disk, Docker goes on listing containers whose processes have ended.
    "! machine {it} run 'docker ps -q | grep -qsf - /proc/[0-9]*/cgroup'",
);
const REBOOT: Line = on_machines(
    "machine {it} run 'touch /run/not-rebooted'; clusterctl reboot {it} --force --yes",
    "! machine {it} run 'test -e /run/not-rebooted'",
);
const JOIN: Line =
    on_machines("clusterctl join ssh://root@{spare}", "! machine {spare} run '! pgrep clusterctl'");
const REPLACE: Line = on_machines(
    "clusterctl machines replace {it} ssh://root@{spare} --deadline 30s --yes",
    "! machine {it} run 'pgrep clusterctl'",
);
/// The context of a colleague, who has not been told of the change.
pub(super) const SECOND_USER: Line =
    on_machines("XDG_CONFIG_HOME=~/colleague-settings ~/new upgrade", "true");
const UPGRADE: Line = Line {
    proof: "! machine {other} run '! cmp - /proc/$(systemctl show --value -p MainPID gantry-agent)/exe' <~/new",
    ..line("~/new upgrade; ln -sf ~/new ~/bin/clusterctl", Effect::None)
};

const LET_IN: Line = Line {
    proof: "! machine {other} run 'sleep 5; ! nft list ruleset | grep -q 203.0.113.0/24'",
    ..line("clusterctl firewall allow 203.0.113.0/24", Effect::None)
};
const SHUT_OUT: Line = Line {
    proof: "! machine {other} run 'sleep 5; nft list ruleset | grep -q 203.0.113.0/24'",
    done_before: Some("is not among the entries"),
    ..line("clusterctl firewall remove 203.0.113.0/24", Effect::None)
};

const LOG_IN: Line =
    line("echo open sesame | clusterctl images login 198.51.100.1:5443 --username ann", Effect::None);
const RUN_PRIVATE: Line = line(
    "clusterctl run --cpus 0.1 --retries 3 --image 198.51.100.1:5443/tools -- echo pulled | grep pulled",
    Effect::None,
);

pub(super) static ACTIONS: [Action; 25] = [
    action("release", &[RELEASE], &[]),
    action("move", &[MOVE], &[]),
    action("rollback", &[NOTE_RELEASE, RELEASE, line(ROLLBACK, Effect::Rollback)], &[]),
    action("reboot", &[REBOOT], &[]),
    action("backup", &[BACKUP], &[]),
    action("crashing-release", &[NOTE_RELEASE, CRASHING, line(ROLLBACK, Effect::None)], &[FIX]),
    action("killed-client", &[KILLED], &[FIX]),
    action("drain", &[DRAIN], &[on_machines("clusterctl agents resume {it}", "true")]),
    action("down-up", &[DOWN, REOPEN], &[]),
    action(
        "join",
        &[JOIN],
        &[on_machines(
            "clusterctl agents drain {spare} --move-volumes --deadline 90s && clusterctl uninstall --yes ssh://root@{spare}",
            "true",
        )],
    ),
    action("private-image", &[LOG_IN, RUN_PRIVATE], &[RUN_PRIVATE]),
    action("wrong-release", &[NOTE_RELEASE, WRONG, line(ROLLBACK, Effect::None)], &[FIX]),
    action("restore", &[BACKUP, RESTORE], &[]),
    action("clock-ahead", &[line("jump /shop/data", Effect::None)], &[BACKUP, RESTORE]),
    action("rehearse", &[BACKUP, REHEARSE], &[]),
    action(
        "other-checkout",
        &[FOREIGN],
        &[Line { must_fail: true, ..line("clusterctl compose up", Effect::None) }, OWN_KEY],
    ),
    action(
        "other-env",
        &[OTHER_ENV],
        &[line("clusterctl compose env list | xargs -r clusterctl compose env unset", Effect::None)],
    ),
    action("protect", &[PROTECTED], &[]),
    action("schedule", &[SCHEDULE], &[line("clusterctl compose up --remove-orphans", Effect::None)]),
    action("resume", &[RESUME], &[]),
    action("colleagues", &[line("colleagues", Effect::None)], &[]),
    action("firewall", &[LET_IN], &[SHUT_OUT]),
    action("spare-capacity", &[ELASTIC, SWEEP], &[HISTORY]),
    action("replace", &[REPLACE], &[SECOND_USER]),
    // A round with this step begins with a cluster of the last release.
    action("upgrade", &[UPGRADE], &[]),
];

/// A `down` that deletes the data, to show that rule 1 can fail. No seed picks it.
pub(super) static PLANTED_BUG: Action =
    action("planted-bug", &[Line { command: "clusterctl compose down -v", ..DOWN }, REOPEN], &[]);

/// Something that happens to people.
#[derive(Debug)]
pub(super) struct Mishap {
    pub name: &'static str,
    pub begin: &'static str,
    pub end: Ending,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// This command ends it after a while.
    Command(&'static str),
    /// It is over at once.
    None,
    /// The machine is beyond repair, and the spare takes its place.
    Replacement,
    /// Two machines are, and with them the majority of the masters.
    Recovery,
}

const fn mishap(name: &'static str, begin: &'static str, end: Ending) -> Mishap {
    Mishap { name, begin, end }
}

pub(super) static MISHAPS: [Mishap; 12] = [
    mishap("power-cut", "machine {it} off", Ending::Command("machine {it} on")),
    mishap("docker-restart", "machine {it} run 'systemctl restart docker'", Ending::None),
    mishap("partition", "machine {it} unplug", Ending::Command("machine {it} plug")),
    mishap(
        "lost-directory",
        "machine {it} run 'mkdir -p /var/lib/gantry-agent/volumes; mv /var/lib/gantry-agent/volumes /var/lib/lost; rm -rf /var/lib/lost'",
        Ending::None,
    ),
    mishap(
        "absent-bucket",
        "iptables -I INPUT -i public -d 127.0.0.1 -j REJECT",
        Ending::Command("iptables -D INPUT -i public -d 127.0.0.1 -j REJECT"),
    ),
    mishap("dead-machine", "machine {it} off", Ending::Replacement),
    mishap(
        "full-disk",
        "fill {it}",
        Ending::Command("machine {it} on; machine {it} run 'rm -f /var/lib/junk.*'"),
    ),
    mishap(
        "blackout",
        "for name in m1 m2 m3 m4; do machine $name off & done; wait",
        Ending::Command("for name in m1 m2 m3 m4; do machine $name on; done"),
    ),
    mishap("slow-disk", "machine {it} limit-disk 4", Ending::Command("machine {it} limit-disk 0")),
    mishap("dead-disk", "machine {it} break-disk", Ending::Replacement),
    mishap("dead-leader", "clusterctl masters transfer {it} || true; machine {it} off", Ending::Replacement),
    mishap("two-dead-machines", "machine {it} off; machine {other} off", Ending::Recovery),
];
