//! What runs inside the task of a Slurm job: the supervisor of its script, `srun` and `scontrol requeue`. They meet in a directory
//! of the sandbox, and need neither a master nor a token.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{
    Pid, Signal, getsid, kill_process, kill_process_group, setsid, test_kill_process_group,
};
use slurm::Variables;
use slurm::launch::{
    GRACE_SECONDS, JOB_DIRECTORY, LAUNCH_VARIABLE, OutputFiles, REQUEUE_CODE, ScriptLaunch, file_name,
};
use slurm::submission::NO_REQUEUE;
use slurm::values::{SlurmId, WarningSignal};
use spec::job::NoticeSignal;
use spec::wire::KillTask;
use system::shell::quote;
use tokio::signal::unix::{SignalKind, signal};

use super::nodes::{Allocation, NOT_STARTED};
use crate::args::slurm::SLURM_COMMANDS;
use crate::verbs::jobs::passed_input::{self, INPUT_VARIABLE};

const DIRECTORY_VARIABLE: &str = "GANTRY_SLURM_DIR";
/// Exists once the job has asked to be requeued. The other files with numbers as names are the process ids of steps.
const REQUEUE_FILE: &str = "requeue";
/// Has the variables of the script, once the machines have met.
pub(crate) const VARIABLES_FILE: &str = "variables";
/// A link to this program.
pub(crate) const PROGRAM_LINK: &str = ".program";
/// Has a file `SIGNAL.TARGET` for each request of `scancel --signal`.
pub(crate) const SIGNALS_DIRECTORY: &str = "signals";
/// Time from a request to requeue to SIGTERM. The caller of `scontrol` must see it succeed.
const END_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the variables of this process that are text.
pub fn variables() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

/// Creates the links to this program, unless one would replace something else.
pub fn link(directory: &Path) -> anyhow::Result<()> {
    let program = std::env::current_exe()?.canonicalize()?;
    let mut paths = SLURM_COMMANDS.map(|name| directory.join(name)).to_vec();
    paths.retain(|path| !path.canonicalize().is_ok_and(|target| target == program));
    for path in &paths {
        ensure!(path.symlink_metadata().is_err(), "{} exists: choose another directory", path.display());
    }
    let linked = fs::create_dir_all(directory)
        .and_then(|()| paths.iter().try_for_each(|path| symlink(&program, path)));
    linked.with_context(|| format!("cannot create links in {}", directory.display()))
}

/// The job that this process is part of.
pub struct OwnJob {
    pub directory: PathBuf,
    pub variables: Variables,
}

impl OwnJob {
    pub fn find() -> Option<Self> {
        let (directory, mut variables) = (PathBuf::from(std::env::var_os(DIRECTORY_VARIABLE)?), variables());
        if let Ok(of_job) = read_variables(&directory) {
            slurm::launch::recall_job(&mut variables, &of_job);
        }
        Some(Self { directory, variables })
    }

    /// Writes [`VARIABLES_FILE`], which appears whole.
    fn save_variables(&self) -> anyhow::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(&serde_json::to_vec(&self.variables)?)?;
        file.persist(self.directory.join(VARIABLES_FILE))?;
        Ok(())
    }

    /// Returns the end of the line about a job that the masters stop, if its agent has said why they do.
    fn cause_of_stop(&self) -> Option<&'static str> {
        match fs::read_to_string(self.directory.with_file_name(KillTask::CAUSE_FILE)).ok()?.trim() {
            KillTask::EVICTED => Some(" DUE TO PREEMPTION"),
            KillTask::DRAINED => Some(" DUE TO NODE DRAIN"),
            _ => None,
        }
    }

    pub fn has_id(&self, id: &SlurmId) -> bool {
        let has = |name: &str, value: String| self.variables.get(name) == Some(&value);
        match &id.indexes {
            Some(index) => {
                has("SLURM_ARRAY_JOB_ID", id.number.to_string())
                    && has("SLURM_ARRAY_TASK_ID", index.to_string())
            }
            None => has("SLURM_JOB_ID", id.number.to_string()),
        }
    }

    pub fn requeue(&self) -> anyhow::Result<ExitCode> {
        ensure!(!self.variables.contains_key(NO_REQUEUE), "a job with --no-requeue cannot be requeued");
        File::create(self.directory.join(REQUEUE_FILE))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the processes of the steps that run in a session, with their files.
    pub fn steps(&self, session: Pid) -> impl Iterator<Item = (Pid, PathBuf)> {
        fs::read_dir(&self.directory).into_iter().flatten().flatten().filter_map(move |file| {
            let step = Pid::from_raw(file.file_name().to_str()?.parse().ok()?)?;
            let found = getsid(Some(step)).inspect_err(|_| _ = fs::remove_file(file.path()));
            // The id of a step that has ended may belong to another process by now.
            (found == Ok(session)).then(|| (step, file.path()))
        })
    }

    /// Sends the signals that `scancel` has asked for.
    fn pass_signals(&self, script: Pid) {
        for file in fs::read_dir(self.directory.join(SIGNALS_DIRECTORY)).into_iter().flatten().flatten() {
            if let Some((name, to)) = file.file_name().to_string_lossy().split_once('.')
                && let (Ok(WarningSignal { signal, .. }), Ok(())) =
                    (name.parse(), fs::remove_file(file.path()))
            {
                self.signal(script, signal, to);
            }
        }
    }

    /// Adds a line about the job to its error file, in Slurm's form.
    fn report(&self, files: &OutputFiles, event: &str, cause: &str) {
        let [id, node] = ["SLURM_JOB_ID", "SLURMD_NODENAME"].map(|name| &self.variables[name]);
        let clock = super::local_clock();
        let line = format!(
            "slurmstepd: error: *** JOB {id} ON {node} {event} AT {}{cause} ***\n",
            clock.show(Some(clock.now), "")
        );
        let file = files
            .error
            .as_ref()
            .or(files.output.as_ref())
            .map(|pattern| open_output(pattern, &self.variables, Some(true)));
        let _only_a_note = match file {
            Some(Ok(mut file)) => file.write_all(line.as_bytes()),
            _ => std::io::stderr().write_all(line.as_bytes()),
        };
    }

    fn signal(&self, script: Pid, signal: NoticeSignal, to: &str) {
        let signal = match signal {
            NoticeSignal::Sighup => Signal::HUP,
            NoticeSignal::Sigint => Signal::INT,
            NoticeSignal::Sigquit => Signal::QUIT,
            NoticeSignal::Sigusr1 => Signal::USR1,
            NoticeSignal::Sigusr2 => Signal::USR2,
            NoticeSignal::Sigterm => Signal::TERM,
        };
        // Any of them may have ended.
        match to {
            "all" => _ = kill_process_group(script, signal),
            "script" => _ = kill_process(script, signal),
            _ => self.steps(script).for_each(|(step, _)| _ = kill_process(step, signal)),
        }
    }
}

fn read_variables(directory: &Path) -> anyhow::Result<Variables> {
    Ok(serde_json::from_slice(&fs::read(directory.join(VARIABLES_FILE))?)?)
}

/// Returns the words with which a child runs a command through [`become_task`]. Its id is not known before it exists.
pub(crate) fn as_task(words: &[String]) -> anyhow::Result<Vec<String>> {
    let program = std::env::current_exe()?.display().to_string();
    let own = [&program, "slurm", "become", "--"].map(str::to_owned);
    Ok([&own, words].concat())
}

/// Replaces this process with a command. If it `enters`, it was started beside the script, and takes over its environment.
pub(crate) fn become_task(words: &[String], enters: bool) -> anyhow::Result<ExitCode> {
    let mut command = Command::new(&words[0]);
    if enters {
        let sandbox = std::env::var_os("MESOS_SANDBOX").context("this is not the task of a Slurm job")?;
        let of_job = read_variables(&Path::new(&sandbox).join(JOB_DIRECTORY))?;
        enter(of_job.get("SLURM_WORK_DIR").map_or(".", String::as_str))?;
        command.env_clear().envs(std::env::var("TERM").map(|term| ("TERM", term))).envs(of_job);
    }
    let error = command.args(&words[1..]).env("SLURM_TASK_PID", std::process::id().to_string()).exec();
    crate::output::terminal::print_error(&format!("cannot run {}: {error}", words[0]));
    Ok(NOT_STARTED.into())
}

pub fn enter(directory: &str) -> anyhow::Result<()> {
    std::env::set_current_dir(directory)
        .with_context(|| format!("cannot enter {directory}: is it on a shared file system?"))
}

/// Opens an output file of the process with these variables.
pub(crate) fn open_output(
    pattern: &str,
    variables: &Variables,
    appends: Option<bool>,
) -> anyhow::Result<File> {
    let inherited = variables.get("SLURM_OPEN_MODE").map(|mode| mode == "a");
    let appends = appends.or(inherited).unwrap_or(variables.contains_key("SLURM_RESTART_COUNT"));
    let name = file_name(pattern, variables)?;
    let _opening_reports_it = Path::new(&name).parent().map(fs::create_dir_all);
    // Always in append mode, since both streams and several steps may share a file.
    let file =
        File::options().create(true).write(true).truncate(!appends).custom_flags(libc::O_APPEND).open(&name);
    file.with_context(|| format!("cannot write {}", std::path::absolute(&name).unwrap_or_default().display()))
}

/// Prepares a command with its files.
pub fn command(
    words: &[String],
    variables: &Variables,
    files: &OutputFiles,
    input: Option<&str>,
) -> anyhow::Result<Command> {
    let open = |pattern: &String| open_output(pattern, variables, files.appends);
    let mut command = Command::new(words.first().context("there is no command")?);
    command.args(&words[1..]).env_clear().envs(variables);
    command.envs(files.appends.map(|appends| ("SLURM_OPEN_MODE", if appends { "a" } else { "t" })));
    if let Some(file) = files.output.as_ref().map(open).transpose()? {
        command.stderr(file.try_clone()?).stdout(file);
    }
    if let Some(pattern) = &files.error {
        command.stderr(open(pattern)?);
    }
    if let Some(name) = input {
        command
            .stdin(File::open(file_name(name, variables)?).with_context(|| format!("cannot read {name}"))?);
    }
    Ok(command)
}

/// Returns the exit code as a shell has it.
pub(crate) fn code_of(status: std::process::ExitStatus) -> u8 {
    status.code().or(status.signal().map(|signal| 128 + signal)).map_or(1, |code| code as u8)
}

/// Creates the job's directory on this machine.
async fn prepare(launch: &mut ScriptLaunch) -> anyhow::Result<OwnJob> {
    let sandbox = std::env::current_dir()?;
    let directory = sandbox.join(JOB_DIRECTORY);
    fs::create_dir_all(directory.join(SIGNALS_DIRECTORY))?;
    if launch.needs_login {
        for (name, value) in super::login::variables(&launch.variables, &directory).await? {
            launch.variables.entry(name).or_insert(value);
        }
    }

    let mut variables = launch.variables_in(&variables())?;
    variables.extend(launch.times(system::clock::now().millis() / 1000));
    let scratch = sandbox.join("tmp");
    fs::create_dir_all(&scratch)?;
    variables.insert("SLURM_TMPDIR".to_owned(), scratch.display().to_string());
    // That of the submitter may exist only on their machine.
    let is_writable = |path: &String| rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
    if !variables.get("TMPDIR").is_some_and(is_writable) {
        variables.insert("TMPDIR".to_owned(), "/tmp".to_owned());
    }
    variables.insert("SLURM_JOB_UID".to_owned(), rustix::process::getuid().as_raw().to_string());
    variables.insert("SLURM_JOB_GID".to_owned(), rustix::process::getgid().as_raw().to_string());

    link(&directory)?;
    symlink(std::env::current_exe()?, directory.join(PROGRAM_LINK))?;
    variables.insert(DIRECTORY_VARIABLE.to_owned(), directory.display().to_string());
    variables.entry("PATH".to_owned()).or_default().insert_str(0, &format!("{}:", directory.display()));
    // The profile of `bash -l` resets PATH. Bash reads this file afterwards, which then gives way to the user's own.
    let startup = directory.join("bash_env");
    let own = variables.insert("BASH_ENV".to_owned(), startup.display().to_string()).unwrap_or_default();
    let rest = r#"[ ! -r "$BASH_ENV" ] || . "$BASH_ENV""#;
    fs::write(startup, format!("PATH=${DIRECTORY_VARIABLE}:$PATH BASH_ENV={}\n{rest}\n", quote(&own)))?;
    Ok(OwnJob { directory, variables })
}

#[allow(unsafe_code, reason = "the standard library has no stable way to start a session")]
fn start(launch: &ScriptLaunch, job: &OwnJob) -> anyhow::Result<tokio::process::Child> {
    let mut words = launch.arguments.clone();
    if let Some(script) = &launch.script {
        let path = job.directory.join("slurm_script");
        std::io::Write::write_all(
            &mut File::options().create_new(true).write(true).mode(0o700).open(&path)?,
            script.as_bytes(),
        )?;
        words.insert(0, path.display().to_string());
    }
    enter(&launch.directory)?;
    let mut command = command(&as_task(&words)?, &job.variables, &launch.files, launch.input.as_deref())?;
    if std::env::var_os(INPUT_VARIABLE).is_some() {
        command.stdin(passed_input::receive(&job.directory)?);
    }
    if job.variables.contains_key("SLURM_RESTART_COUNT") {
        // The masters start a run with several machines again after any eviction.
        let may_restart = !job.variables.contains_key(NO_REQUEUE) || job.variables["SLURM_NNODES"] == "1";
        ensure!(may_restart, "the job was evicted, and may not be requeued");
        job.report(&launch.files, "RESTARTED", " DUE TO JOB REQUEUE");
    }
    // In a session of its own it gets no signals from the agent, only those that Slurm would send.
    // SAFETY: `setsid` is a single system call.
    unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
    tokio::process::Command::from(command).spawn().with_context(|| format!("cannot run {}", words[0]))
}

/// Runs the script of this task, and returns its exit code or [`REQUEUE_CODE`].
pub async fn supervise() -> anyhow::Result<ExitCode> {
    let launch = std::env::var(LAUNCH_VARIABLE).context("this is not the task of a Slurm job")?;
    let mut launch: ScriptLaunch = serde_json::from_str(&launch)?;
    let mut notices = signal(SignalKind::user_defined1())?;
    let mut terminations = signal(SignalKind::terminate())?;
    let started = Instant::now();
    let mut job = prepare(&mut launch).await?;
    let (is_first, mut lost) = tokio::select! {
        met = Allocation::meet(&mut job, &launch.secret) => met?,
        _ = terminations.recv() => return Ok(ExitCode::FAILURE),
    };
    job.save_variables()?;
    let is_requeued = || job.directory.join(REQUEUE_FILE).exists();
    if !is_first {
        // Signals reach its tasks through `srun`. If it ends early, the first machine has the job requeued.
        while tokio::time::timeout(END_DELAY, &mut lost).await.is_err() && !is_requeued() {}
        return Ok(ExitCode::SUCCESS);
    }
    let mut child = start(&launch, &job)?;
    let script = child.id().and_then(|id| Pid::from_raw(id as i32)).context("the script has no process")?;
    let seconds = |count: u32| Duration::from_secs(count.into());
    let limit = seconds(launch.limit_seconds.unwrap_or(u32::MAX));
    let mut warning = launch.warning.map(|warning| WarningSignal {
        is_for_shell: warning.is_for_shell || launch.script.is_none(),
        ..warning
    });
    let mut warn_at =
        limit.saturating_sub(seconds(warning.map_or(0, |warning| warning.seconds))).max(END_DELAY);
    let mut terminate_at = Duration::MAX;
    let mut kill_at = None;
    let (mut status, mut has_lost_node) = (None, false);
    // After SIGTERM, steps have their grace period even if the script ends at once.
    while status.is_none()
        || (kill_at.is_some_and(|at| started.elapsed() < at) && test_kill_process_group(script).is_ok())
    {
        tokio::select! {
            biased;
            () = &mut lost, if kill_at.is_none() => (has_lost_node, terminate_at) = (true, Duration::ZERO),
            ended = child.wait(), if status.is_none() => status = Some(ended?),
            _ = terminations.recv() => terminate_at = Duration::ZERO,
            // The masters give notice only at the time limit, which the warning has preceded, or before an eviction.
            _ = notices.recv() => {
                warn_at = Duration::ZERO;
                terminate_at = terminate_at.min(limit);
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        let now = started.elapsed();
        if let Some(warning) = warning.take_if(|_| now >= warn_at && status.is_none()) {
            job.signal(script, warning.signal, if warning.is_for_shell { "script" } else { "steps" });
        }
        job.pass_signals(script);
        if is_requeued() {
            terminate_at = terminate_at.min(now + END_DELAY);
        }
        if now >= kill_at.unwrap_or(terminate_at) {
            if kill_at.is_none() {
                let cause = match () {
                    () if let Some(cause) = job.cause_of_stop() => cause,
                    () if has_lost_node => " DUE TO NODE FAILURE",
                    () if is_requeued() => " DUE TO JOB REQUEUE",
                    // The masters' clock has started a little earlier.
                    () if now + seconds(GRACE_SECONDS) >= limit => " DUE TO TIME LIMIT",
                    () => "",
                };
                job.report(&launch.files, "CANCELLED", cause);
            }
            let _may_have_ended =
                kill_process_group(script, if kill_at.is_some() { Signal::KILL } else { Signal::TERM });
            kill_at.get_or_insert(now + seconds(GRACE_SECONDS));
        }
    }
    let code = status.map(code_of).filter(|code| *code != REQUEUE_CODE).unwrap_or(1);
    Ok(if is_requeued() || has_lost_node { REQUEUE_CODE } else { code }.into())
}
