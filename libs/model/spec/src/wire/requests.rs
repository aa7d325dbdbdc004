//! Requests that open a stream from an agent: a log, a command in a task, or the pull of an image.

use base::ids::TaskId;
use base::tagged_fields;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::TaskRights;
use crate::app::JsonApp;
use crate::wire::exec::{ExecOptions, TerminalSize};

/// A request for a task's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenLog {
    /// Number of the task stream that carries the log.
    pub stream: u64,
    /// The task.
    pub task: TaskId,
    /// The output to read.
    pub file: LogFile,
    /// Start this many lines before the end; `None` starts at the beginning.
    pub tail_lines: Option<u32>,
    /// Continue until the request is closed or the task has ended.
    pub follow: bool,
    /// Leave out lines that were written before this time.
    #[serde(skip)]
    pub since: Option<Timestamp>,
    /// Write its time before each line.
    #[serde(skip)]
    pub has_times: bool,
    /// Send the log in [frames](crate::streams::log_frame) with positions.
    #[serde(skip)]
    pub has_positions: bool,
    /// Start after this position of an earlier frame, whatever `tail_lines` is.
    #[serde(skip)]
    pub after: Option<u64>,
    /// Leave out lines without this text, in upper or lower case. With `has_times` it may be in the time. Agents that do not
    /// know this field send all lines.
    #[serde(skip)]
    pub contains: Option<String>,
    /// Read the spool of a task of an attached run instead of a log ([`crate::streams::run_output`]). `after` confirms all output before
    /// it, and without `follow` nothing else happens.
    #[serde(skip)]
    pub is_spool: bool,
    /// Send [a frame](crate::streams::log_frame::LogFrame::Gap) where rotation has dropped output. Earlier agents ignore it.
    #[serde(skip)]
    pub marks_gaps: bool,
}

tagged_fields!(OpenLog {
    1 stream;
    2 task;
    3 file;
    4 tail_lines = None;
    5 follow = false;
    6 since = None;
    7 has_times = false;
    8 has_positions = false;
    9 after = None;
    10 contains = None;
    11 is_spool = false;
    12 marks_gaps = false;
});

impl OpenLog {
    /// A request for all that a task has written until now.
    pub fn new(task: TaskId, file: LogFile) -> Self {
        Self {
            stream: 0,
            task,
            file,
            tail_lines: None,
            follow: false,
            since: None,
            has_times: false,
            has_positions: false,
            after: None,
            contains: None,
            is_spool: false,
            marks_gaps: false,
        }
    }
}

/// A request to run a command in a task, with the rights and the environment of the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenExec {
    /// Number of the task stream that carries the output.
    pub stream: u64,
    /// The task.
    pub task: TaskId,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The size of the client's terminal; `None` if the command gets no terminal.
    pub terminal: Option<TerminalSize>,
    /// Whether the client sends input; otherwise the command reads an empty one.
    pub has_input: bool,
    /// How the command is run, if not in the plain way.
    #[serde(skip)]
    pub options: Option<Box<ExecOptions>>,
}

tagged_fields!(OpenExec {
    1 stream;
    2 task;
    3 command;
    4 terminal = None;
    5 has_input = false;
    6 options = None;
});

impl OpenExec {
    /// Whether it asks for the container's own program.
    pub fn attaches(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.attach)
    }
}

/// A pre-pull: a request to pull the image of tasks that start on the agent as soon as older ones have ended. `D` is the
/// form of definitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrePull<D = JsonApp> {
    /// Number of the task stream. It ends when the image is on the agent, or with the reason why it is not.
    pub stream: u64,
    /// The definition of the tasks. A login for the registry may be among its artifacts.
    pub app: D,
    /// The policy for the tasks, if anything is forbidden; no secrets.
    pub rights: Option<Box<TaskRights>>,
}

/// Standard output or standard error.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "lowercase")]
pub enum LogFile {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl LogFile {
    /// Both outputs of a task.
    pub const ALL: [Self; 2] = [Self::Stdout, Self::Stderr];

    /// Returns the name in the REST API, on the command line and in sandboxes.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the output with exactly this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|file| file.name() == name)
    }
}
