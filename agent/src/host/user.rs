//! The user that a process task runs as.
//!
//! Names are looked up in `/etc/passwd` and `/etc/group` only. This program is linked statically and cannot
//! load the machine's name service modules (such as LDAP), so users of those have to be given by number. `getent` looks
//! such a number up (`Accounts::with_name_services`).

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The numbers that tasks can get. Distributions and systemd give them to none, and SSSD ends below them.
pub(crate) const NUMBERS: Range<u32> = 0x7800_0000..0x7c00_0000;
/// The users that own the user namespaces of isolated tasks: one for each pid. The kernel counts what a task takes of limits for
/// users, such as `fs.inotify.max_user_instances`, for that owner as well. A process of an owner could become root through its
/// namespace, so no task may have one of these numbers.
pub(crate) const NAMESPACE_OWNERS: Range<u32> = NUMBERS.end..NUMBERS.end + (1 << 22);

/// Groups whose members can become root: by a command, through a daemon, or with the files and disks that they may use.
const ROOT_GROUPS: [&str; 11] =
    ["root", "sudo", "wheel", "admin", "docker", "lxd", "incus-admin", "libvirt", "disk", "shadow", "kmem"];

/// Time for a name service to look up an id. It may have to ask a server.
const NAME_SERVICE_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit code of `getent` if the database has no such entry.
const GETENT_NOT_FOUND: i32 = 2;

/// User, primary group and supplementary groups, by number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnixUser {
    /// User id.
    pub uid: u32,
    /// Id of the primary group.
    pub gid: u32,
    /// Supplementary groups, including the primary one.
    pub groups: Vec<u32>,
}

/// An account that only one task sees. Programs such as `psql`, `ssh` and `whoami` fail for a user without one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OwnAccount {
    pub(crate) name: String,
    /// The machine's `/etc/passwd` and `/etc/group` with this account.
    pub(crate) files: [String; 2],
}

/// Users and groups of this machine, in the format of `/etc/passwd` and `/etc/group`.
#[derive(Debug)]
pub(crate) struct Accounts {
    passwd: String,
    group: String,
}

impl Accounts {
    /// Reads the two files.
    pub fn read() -> io::Result<Self> {
        let group = fs::read_to_string("/etc/group").unwrap_or_default();
        Ok(Self { passwd: fs::read_to_string("/etc/passwd")?, group })
    }

    /// Looks up a user by name or `UID[:GID]`; `None` if there is none.
    pub fn find(&self, name: &str) -> Option<UnixUser> {
        parse_user(name, &self.passwd, &self.group)
    }

    /// Adds what the name services of the machine, such as LDAP, know about the user id and the primary group of `user`, unless
    /// the files have them. `getent` is the program that asks them; a machine without it has none. Fails if it gives no answer
    /// within ten seconds.
    pub(crate) async fn with_name_services(mut self, user: &UnixUser, getent: &Path) -> io::Result<Self> {
        for (entries, database, id) in
            [(&mut self.passwd, "passwd", user.uid), (&mut self.group, "group", user.gid)]
        {
            if !has_entry(entries, id) {
                entries.push('\n');
                entries.push_str(&name_service_entry(getent, database, id).await?);
            }
        }
        Ok(self)
    }

    /// Whether a user may have rights of root on this machine: a person who can log in, or a member of a group that leads there.
    pub(crate) fn may_become_root(&self, user: &UnixUser) -> bool {
        may_become_root(user, &self.passwd, &self.group)
    }

    /// Returns a user without the supplementary groups that lead to the rights of root.
    pub(crate) fn without_root_groups(&self, mut user: UnixUser) -> UnixUser {
        let leads_to_root =
            |line: &&str| line.split(':').next().is_some_and(|name| ROOT_GROUPS.contains(&name));
        user.groups.retain(|gid| !self.group.lines().filter(leads_to_root).any(|line| has_entry(line, *gid)));
        user
    }

    pub(crate) fn has_group(&self, gid: u32) -> bool {
        has_entry(&self.group, gid)
    }

    /// Whether the primary group of a user is one of this machine, and its account is not in that group.
    pub(crate) fn has_foreign_group(&self, user: &UnixUser) -> bool {
        has_foreign_group(user, &self.passwd, &self.group)
    }
}

/// Returns the line that `getent` prints for an id; it is empty if no name service knows the id.
async fn name_service_entry(getent: &Path, database: &str, id: u32) -> io::Result<String> {
    let mut command = Command::new(getent);
    command.args([database, &id.to_string()]).stdin(Stdio::null()).kill_on_drop(true);
    let failed = |how: String| io::Error::other(format!("`getent {database} {id}` {how}"));
    let output = timeout(NAME_SERVICE_TIMEOUT, command.output()).await;
    match output.map_err(|_| failed("does not answer".to_owned()))? {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
        Ok(output) if matches!(output.status.code(), Some(0 | GETENT_NOT_FOUND)) => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(output) => Err(failed(format!("has ended with {}", output.status))),
    }
}

impl UnixUser {
    /// Looks up a user of this machine by name or `UID[:GID]`; `None` if there is none.
    pub fn find(name: &str) -> io::Result<Option<Self>> {
        Ok(Accounts::read()?.find(name))
    }

    /// Returns a user id that owns no files and runs no tasks. It differs from 65534 (`nobody`), since tasks may run as that
    /// user.
    pub fn anyone() -> Self {
        Self { uid: 65_533, gid: 65_533, groups: vec![65_533] }
    }

    /// Returns an account for this user; `None` if the machine has one.
    pub(crate) fn own_account(&self, home: &Path) -> Option<OwnAccount> {
        let Accounts { passwd, group } = Accounts::read().ok()?;
        own_account(self, home, &passwd, &group)
    }

    /// Whether the calling process already runs as this user.
    pub fn is_current(&self) -> bool {
        self.uid == rustix::process::geteuid().as_raw()
    }

    /// Changes the owner of a file or directory without following a link.
    pub fn chown(&self, path: &Path) -> io::Result<()> {
        std::os::unix::fs::lchown(path, Some(self.uid), Some(self.gid))
    }

    /// Changes the process to this user permanently. Safe between fork and exec, because it only makes system
    /// calls.
    pub(crate) fn become_user(&self) -> io::Result<()> {
        // SAFETY: the list is valid for the given length, and the calls do not write to this process's
        // memory.
        let results = unsafe {
            [
                libc::setgroups(self.groups.len(), self.groups.as_ptr()),
                libc::setgid(self.gid),
                libc::setuid(self.uid),
            ]
        };
        if results == [0; 3] { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Gives the calling thread, and no other, this user's file permissions. The real and the saved user id
    /// stay, so that processes of the user can neither signal nor trace the thread.
    pub(crate) fn become_user_in_thread(&self) -> io::Result<()> {
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        set_thread_groups(&groups)?;
        set_thread_res_gid(None, Gid::from_raw(self.gid), None)?;
        Ok(set_thread_res_uid(None, Uid::from_raw(self.uid), None)?)
    }
}

/// Runs a function that accesses files in a thread of its own, with the permissions of a user; `None` for the
/// agent's.
pub async fn run_as<T: Send + 'static>(
    user: Option<UnixUser>,
    function: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (answer, answered) = oneshot::channel();
    std::thread::Builder::new().name("files".to_owned()).spawn(move || {
        let assumed = user.map_or(Ok(()), |user| user.become_user_in_thread());
        let _caller_gone = answer.send(assumed.and_then(|()| function()));
    })?;
    answered.await.map_err(io::Error::other)?
}

fn may_become_root(user: &UnixUser, passwd: &str, group: &str) -> bool {
    let fields = |line: &'_ str| line.split(':').map(str::to_owned).collect::<Vec<_>>();
    let has_number = |entry: &[String], numbers: &[u32]| {
        entry.get(2).and_then(|number| number.parse().ok()).is_some_and(|number| numbers.contains(&number))
    };
    let is_closed = |shell: &String| shell.ends_with("/nologin") || shell.ends_with("/false");
    let mut accounts = passwd.lines().map(fields).filter(|entry| has_number(entry, &[user.uid]));
    let mut groups = group.lines().map(fields).filter(|entry| has_number(entry, &user.groups));
    accounts.any(|entry| !entry.get(6).is_some_and(is_closed))
        || groups.any(|entry| ROOT_GROUPS.contains(&entry[0].as_str()))
}

/// Whether `/etc/passwd` or `/etc/group` has an entry with this id.
fn has_entry(file: &str, id: u32) -> bool {
    file.lines().any(|line| line.split(':').nth(2).is_some_and(|field| field.parse() == Ok(id)))
}

fn has_foreign_group(user: &UnixUser, passwd: &str, group: &str) -> bool {
    let account = parse_user(&user.uid.to_string(), passwd, group).filter(|_| has_entry(passwd, user.uid));
    has_entry(group, user.gid) && !account.is_some_and(|account| account.groups.contains(&user.gid))
}

fn own_account(user: &UnixUser, home: &Path, passwd: &str, group: &str) -> Option<OwnAccount> {
    let UnixUser { uid, gid, .. } = *user;
    if has_entry(passwd, uid) {
        return None;
    }
    let name = format!("task-{uid}");
    let home = home.to_str().filter(|home| !home.contains([':', '\n'])).unwrap_or("/");
    let own_group = if has_entry(group, gid) { String::new() } else { format!("{name}:x:{gid}:\n") };
    let files = [format!("{name}:x:{uid}:{gid}::{home}:/bin/sh\n{passwd}"), own_group + group];
    Some(OwnAccount { name, files })
}

fn parse_user(name: &str, passwd: &str, group: &str) -> Option<UnixUser> {
    let fields = |line: &'_ str| line.split(':').map(str::to_owned).collect::<Vec<_>>();
    let (user, given_gid) = match name.split_once(':') {
        Some((user, gid)) => (user, Some(gid.parse::<u32>().ok()?)),
        None => (name, None),
    };
    let entry =
        passwd.lines().map(fields).find(|entry| entry.len() >= 4 && (entry[0] == user || entry[2] == user));
    let (uid, own_gid) = match &entry {
        Some(entry) => (entry[2].parse().ok()?, entry[3].parse().ok()?),
        // A numeric user id is valid even if no line in the file has it.
        None => (user.parse().ok()?, user.parse().ok()?),
    };
    let gid = given_gid.unwrap_or(own_gid);
    let member = entry.map(|entry| entry[0].clone()).unwrap_or_default();
    let mut groups = vec![gid];
    for entry in group.lines().map(fields).filter(|entry| entry.len() >= 4) {
        if let Ok(number) = entry[2].parse()
            && entry[3].split(',').any(|name| !name.is_empty() && name == member)
            && !groups.contains(&number)
        {
            groups.push(number);
        }
    }
    // System calls interpret this number as "no change", which would keep the agent's own permissions.
    let is_valid = uid != u32::MAX && !groups.contains(&u32::MAX);
    is_valid.then_some(UnixUser { uid, gid, groups })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_user_keeps_only_the_groups_that_do_not_lead_to_root() {
        let accounts = Accounts {
            passwd: "ann:x:1000:1000::/:/bin/sh".into(),
            group: "docker:x:120:ann\nlab:x:500:ann".into(),
        };
        assert_eq!(accounts.without_root_groups(accounts.find("ann").unwrap()).groups, [1000, 500]);
    }

    #[test]
    fn people_and_members_of_some_groups_may_become_root() {
        let passwd = "ann:x:1000:1000::/home/ann:/bin/bash\nweb:x:33:33:web:/var/www:/usr/sbin/nologin\n\
                      ci:x:990:990::/:/bin/false\nshort:x:5:5\n";
        let group = "web:x:33:\nci:x:990:\ndocker:x:120:ci\n";
        for (name, may) in [
            ("ann", true),
            ("1000", true),
            ("web", false),
            ("ci", true),
            ("4242", false),
            ("4242:120", true),
            ("short", true),
        ] {
            let user = parse_user(name, passwd, group).unwrap();
            assert_eq!(may_become_root(&user, passwd, group), may, "{name}");
        }
    }

    #[test]
    fn a_group_of_the_machine_is_foreign_to_all_but_its_members() {
        let (passwd, group) = ("web:x:33:33::/:/bin/false\n", "web:x:33:\nvideo:x:44:web\nstaff:x:50:\n");
        for (name, is_foreign) in [
            ("web", false),
            ("web:44", false),
            ("4242", false),
            ("web:50", true),
            ("4242:33", true),
            ("50", true),
        ] {
            let user = parse_user(name, passwd, group).unwrap();
            assert_eq!(has_foreign_group(&user, passwd, group), is_foreign, "{name}");
        }
    }

    #[tokio::test]
    async fn people_and_groups_of_name_services_count_like_those_of_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let getent = dir.path().join("getent");
        let script = "#!/bin/sh\ncase \"$*\" in\n'passwd 60001') echo ann:x:60001:60001::/home/ann:/bin/bash;;\n\
                      'passwd 60002') echo db:x:60002:60002::/:/bin/false;;\n'group 60002') echo db:x:60002:;;\n\
                      'passwd 13') exit 1;;\n*) exit 2;;\nesac\n";
        // A file that this process has open for writing cannot be executed, and other tests fork at any time.
        let mut write = std::process::Command::new("/bin/sh");
        write.args(["-c", r#"printf %s "$0" > "$1" && chmod +x "$1""#, script]).arg(&getent);
        assert!(write.status().unwrap().success());
        let judge = async |name: &str, getent: &Path| {
            let files =
                Accounts { passwd: "web:x:33:33::/:/bin/false".to_owned(), group: "web:x:33:".to_owned() };
            let user = files.find(name).unwrap();
            let all = files.with_name_services(&user, getent).await.ok()?;
            Some((all.may_become_root(&user), all.has_foreign_group(&user)))
        };
        for (name, expected) in [
            ("60001", Some((true, false))),
            ("60002", Some((false, false))),
            ("web:60002", Some((false, true))),
            ("4242", Some((false, false))),
            ("13", None),
        ] {
            assert_eq!(judge(name, &getent).await, expected, "{name}");
        }
        assert_eq!(judge("60001", &dir.path().join("none")).await, Some((false, false)));
    }

    #[test]
    fn only_a_user_without_an_account_gets_one() {
        let (passwd, group) = ("web:x:33:33::/:/bin/false\n", "web:x:33:\n");
        let files = |name| {
            let user = parse_user(name, passwd, group).unwrap();
            own_account(&user, Path::new("/s"), passwd, group).map(|account| account.files)
        };
        assert_eq!(files("web"), None);
        assert_eq!(
            files("7").unwrap(),
            [format!("task-7:x:7:7::/s:/bin/sh\n{passwd}"), format!("task-7:x:7:\n{group}")]
        );
        assert_eq!(files("7:33").unwrap()[1], group);
    }

    #[test]
    fn users_by_name_and_number() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\nbroken\nann:x:1000:1000::/home/ann:/bin/sh\n";
        let group = "root:x:0:\nann:x:1000:\naudio:x:29:bob,ann\nvideo:x:44:ann\n";
        let parsed = |name| {
            parse_user(name, passwd, group).map(|identity| (identity.uid, identity.gid, identity.groups))
        };
        assert_eq!(parsed("ann"), Some((1000, 1000, vec![1000, 29, 44])));
        assert_eq!(parsed("1000"), parsed("ann"));
        assert_eq!(parsed("ann:29"), Some((1000, 29, vec![29, 44])));
        assert_eq!(parsed("root"), Some((0, 0, vec![0])));
        assert_eq!(parsed("4242"), Some((4242, 4242, vec![4242])));
        for unknown in ["nobody-here", "", "ann:audio", "broken", "-1", "4294967295", "ann:4294967295"] {
            assert_eq!(parsed(unknown), None, "{unknown}");
        }
    }
}
