//! The keywords that clients act on, as enums. A field keeps its word, so that one of a later release can still be printed, and the
//! method of the same name reads it.

macro_rules! states {
    ($($name:ident of $($object:ident.$field:ident),+ { $($variant:ident = $word:literal,)+ })*) => {
        $(
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            #[non_exhaustive]
            pub enum $name {
                $($variant,)+
                Other,
            }

            impl $name {
                pub fn of(word: &str) -> Self {
                    match word {
                        $($word => Self::$variant,)+
                        _ => Self::Other,
                    }
                }
            }

            $(impl crate::$object {
                pub fn $field(&self) -> $name {
                    $name::of(&self.$field)
                }
            })+
        )*
    };
}

states! {
    TaskPhase of TaskInfo.state, TaskStatus.state, ContainerState.state, AgentTask.state, RunTaskInfo.status {
        Created = "TASK_CREATED", Staging = "TASK_STAGING", Starting = "TASK_STARTING", Running = "TASK_RUNNING",
        Killing = "TASK_KILLING", Unreachable = "TASK_UNREACHABLE", Finished = "TASK_FINISHED", Failed = "TASK_FAILED",
        Error = "TASK_ERROR", Killed = "TASK_KILLED",
    }
    RunPhase of RunDetails.status, DependentRun.status {
        Initial = "INITIAL", Waiting = "WAITING", Starting = "STARTING", Active = "ACTIVE", Success = "SUCCESS",
        Failed = "FAILED", Stopped = "STOPPED", Skipped = "SKIPPED",
    }
    WaitKind of WaitInfo.cause {
        Failure = "failure", Promotion = "promotion", Placement = "placement", Infeasible = "infeasible", Ports = "ports",
        LaunchDelay = "launchDelay", Start = "start", Health = "health", Readiness = "readiness", OldTask = "oldTask", End = "end",
    }
    OutcomePhase of OutcomeInfo.phase {
        Running = "running", Succeeded = "succeeded", Paused = "paused", Failed = "failed",
    }
    AppProgress of AppOutcome.state {
        Waiting = "waiting", Starting = "starting", Restarting = "restarting", Stopping = "stopping",
        Unreachable = "unreachable", Superseded = "superseded", Failed = "failed",
    }
    RebootStage of RebootAnswer.stage {
        Checked = "checked", Draining = "draining", Drained = "drained", Ready = "ready", Returned = "returned",
        Sound = "sound", Done = "done",
    }
    AgentPresence of AgentDetails.presence {
        Connected = "connected", Lost = "lost",
    }
    SchedulingState of SchedulingInfo.state {
        Eligible = "eligible", Cordoned = "cordoned", Draining = "draining", Drained = "drained",
    }
    MachineState of MachineInfo.state {
        Up = "up", Down = "down", Cordoned = "cordoned", Draining = "draining", Drained = "drained",
    }
    LossOutcome of LossEffect.outcome {
        Serves = "serves", Restarts = "restarts", FailsOver = "failsOver", Interrupted = "interrupted",
        DoesNotFit = "doesNotFit", Down = "down",
    }
    MasterRole of MasterDetails.role {
        Voter = "voter", Learner = "learner", Outside = "outside",
    }
    CallerRole of CallerInfo.role {
        View = "view", Deploy = "deploy", Admin = "admin",
    }
    ProblemSeverity of ProblemInfo.severity, CauseInfo.severity {
        Critical = "critical", Warning = "warning", Notice = "notice",
    }
    VolumeState of VolumeInfo.state, VolumesStatus.state {
        Used = "used", Idle = "idle", Released = "released", Lost = "lost",
    }
    TransferState of VolumeTransferInfo.state {
        Waiting = "waiting", Copying = "copying", Held = "held",
    }
    BackupState of BackupSubjectInfo.state {
        Ok = "ok", Pending = "pending", Failed = "failed", None = "none", Excluded = "excluded", Restoring = "restoring",
    }
}

impl TaskPhase {
    /// Whether a task or a container has been started, and so has a log.
    pub fn has_started(self) -> bool {
        !matches!(self, Self::Created | Self::Staging | Self::Starting)
    }
}

impl crate::AgentDetails {
    pub fn is_responding(&self) -> bool {
        self.presence() == AgentPresence::Connected && self.silent_seconds.is_none()
    }
}
