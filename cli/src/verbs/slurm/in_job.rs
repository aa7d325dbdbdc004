//! What runs inside the task of a Slurm job: the supervisor of its script, `srun` and `scontrol requeue`. They meet in a directory
//! of the sandbox, and need neither a master nor a token.

use std::fs::{self, File};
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
    GRACE_SECONDS, LAUNCH_VARIABLE, OutputFiles, REQUEUE_CODE, ScriptLaunch, file_name, is_of_job,
};
use slurm::options::SubmitOptions;
use slurm::submission::NO_REQUEUE;
use slurm::values::{SlurmId, WarningSignal};
use spec::job::NoticeSignal;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::slurm::SLURM_COMMANDS;
use crate::host::shell::quote;

const DIRECTORY_VARIABLE: &str = "GANTRY_SLURM_DIR";
/// Exists once the job has asked to be requeued. The other files with numbers as names are the process ids of steps.
const REQUEUE_FILE: &str = "requeue";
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
    directory: PathBuf,
    variables: Variables,
}

impl OwnJob {
    pub fn find() -> Option<Self> {
        Some(Self { directory: std::env::var_os(DIRECTORY_VARIABLE)?.into(), variables: variables() })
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

    /// Replaces this process with the command of `srun`.
    pub fn run_step(mut self, options: &SubmitOptions) -> anyhow::Result<ExitCode> {
        options.check_srun(Some(&self.variables))?;
        File::create(self.directory.join(std::process::id().to_string()))?;
        let exported = options.exported(&self.variables);
        self.variables.retain(|name, _| is_of_job(name));
        self.variables.extend(exported);
        let mut command =
            self.command(&options.command, options.chdir.as_deref().unwrap_or("."), &options.into())?;
        Err(command.exec()).with_context(|| format!("cannot run {}", options.command[0]))
    }

    /// Enters a directory, and prepares a command with its output files.
    fn command(&self, words: &[String], directory: &str, files: &OutputFiles) -> anyhow::Result<Command> {
        std::env::set_current_dir(directory)
            .with_context(|| format!("cannot enter {directory}: is it on a shared file system?"))?;
        let inherited = self.variables.get("SLURM_OPEN_MODE").map(|mode| mode == "a");
        let appends =
            files.appends.or(inherited).unwrap_or(self.variables.contains_key("SLURM_RESTART_COUNT"));
        let open = |pattern: &String| {
            let name = file_name(pattern, &self.variables)?;
            let _opening_reports_it = Path::new(&name).parent().map(fs::create_dir_all);
            // Always in append mode, since both streams and several steps may share a file.
            let file = File::options()
                .create(true)
                .write(true)
                .truncate(!appends)
                .custom_flags(libc::O_APPEND)
                .open(&name);
            file.with_context(|| format!("cannot write {name} in {directory}"))
        };
        let mut command = Command::new(words.first().context("there is no command")?);
        command.args(&words[1..]).env_clear().envs(&self.variables);
        command.envs(files.appends.map(|appends| ("SLURM_OPEN_MODE", if appends { "a" } else { "t" })));
        if let Some(file) = files.output.as_ref().map(open).transpose()? {
            command.stderr(file.try_clone()?).stdout(file);
        }
        if let Some(pattern) = &files.error {
            command.stderr(open(pattern)?);
        }
        Ok(command)
    }

    fn warn(&self, script: Pid, warning: WarningSignal) {
        let signal = match warning.signal {
            NoticeSignal::Sighup => Signal::HUP,
            NoticeSignal::Sigint => Signal::INT,
            NoticeSignal::Sigquit => Signal::QUIT,
            NoticeSignal::Sigusr1 => Signal::USR1,
            NoticeSignal::Sigusr2 => Signal::USR2,
            NoticeSignal::Sigterm => Signal::TERM,
        };
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let steps = files.filter_map(|file| Pid::from_raw(file.file_name().to_str()?.parse().ok()?));
        // The id of a step that has ended may belong to another process by now.
        let steps = steps.filter(|step| getsid(Some(*step)) == Ok(script));
        for process in if warning.is_for_shell { vec![script] } else { steps.collect() } {
            let _may_have_ended = kill_process(process, signal);
        }
    }
}

#[allow(unsafe_code, reason = "the standard library has no stable way to start a session")]
fn start(launch: &ScriptLaunch) -> anyhow::Result<(OwnJob, tokio::process::Child)> {
    let directory = std::env::current_dir()?.join("slurm");
    let mut variables = launch.variables_in(&variables())?;
    link(&directory)?;
    variables.insert(DIRECTORY_VARIABLE.to_owned(), directory.display().to_string());
    variables.entry("PATH".to_owned()).or_default().insert_str(0, &format!("{}:", directory.display()));
    // The profile of `bash -l` resets PATH. Bash reads this file afterwards, which then gives way to the user's own.
    let startup = directory.join("bash_env");
    let own = variables.insert("BASH_ENV".to_owned(), startup.display().to_string()).unwrap_or_default();
    let rest = r#"[ ! -r "$BASH_ENV" ] || . "$BASH_ENV""#;
    fs::write(startup, format!("PATH=${DIRECTORY_VARIABLE}:$PATH BASH_ENV={}\n{rest}\n", quote(&own)))?;
    let mut words = launch.arguments.clone();
    if let Some(script) = &launch.script {
        let path = directory.join("slurm_script");
        std::io::Write::write_all(
            &mut File::options().create_new(true).write(true).mode(0o700).open(&path)?,
            script.as_bytes(),
        )?;
        words.insert(0, path.display().to_string());
    }
    let job = OwnJob { directory, variables };
    let mut command = job.command(&words, &launch.directory, &launch.files)?;
    // In a session of its own it gets no signals from the agent, only those that Slurm would send.
    // SAFETY: `setsid` is a single system call.
    unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
    let child =
        tokio::process::Command::from(command).spawn().with_context(|| format!("cannot run {}", words[0]))?;
    Ok((job, child))
}

/// Runs the script of this task, and returns its exit code or [`REQUEUE_CODE`].
pub async fn supervise() -> anyhow::Result<ExitCode> {
    let launch = std::env::var(LAUNCH_VARIABLE).context("this is not the task of a Slurm job")?;
    let launch: ScriptLaunch = serde_json::from_str(&launch)?;
    let mut notices = signal(SignalKind::user_defined1())?;
    let mut terminations = signal(SignalKind::terminate())?;
    let (job, mut child) = start(&launch)?;
    let script = child.id().and_then(|id| Pid::from_raw(id as i32)).context("the script has no process")?;
    let started = Instant::now();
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
    let mut status = None;
    let is_requeued = || job.directory.join(REQUEUE_FILE).exists();
    // After SIGTERM, steps have their grace period even if the script ends at once.
    while status.is_none()
        || (kill_at.is_some_and(|at| started.elapsed() < at) && test_kill_process_group(script).is_ok())
    {
        tokio::select! {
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
            job.warn(script, warning);
        }
        if is_requeued() {
            terminate_at = terminate_at.min(now + END_DELAY);
        }
        if now >= kill_at.unwrap_or(terminate_at) {
            let _may_have_ended =
                kill_process_group(script, if kill_at.is_some() { Signal::KILL } else { Signal::TERM });
            kill_at.get_or_insert(now + seconds(GRACE_SECONDS));
        }
    }
    let code = status.and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
    let code =
        code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != REQUEUE_CODE).unwrap_or(1);
    Ok(if is_requeued() { REQUEUE_CODE } else { code }.into())
}
