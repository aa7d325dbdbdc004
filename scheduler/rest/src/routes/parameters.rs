//! The query parameters that several operations take.

use spec::validation::field::Field;
use spec::validation::field::FieldKind::{Choice, Flag, Integer, Text};

pub(super) const FORCE: Field = Field("force", Flag, "Cancels other deployments of the same apps.");
pub(super) const TREE_GROUP: Field =
    Field("group", Text, "The group whose apps and jobs may use the tree; at most that of the access token.");
pub(super) const LOGIN_GROUP: Field = Field(
    "group",
    Text,
    "The group whose apps and jobs pull with the login; by default that of the access token.",
);
pub(super) const HOLDER: Field =
    Field("holder", Text, "One of the `holders` that the manifest was answered with. Repeat it for each.");
pub(super) const PARTIAL: Field =
    Field("partialUpdate", Flag, "With `false` the document replaces the whole definition.");
pub(super) const OF_STABLE: Field = Field(
    "stable",
    Flag,
    "While a failure has stopped a release of the app, changes the definition that serves, and rolls back to it.",
);
pub(super) const KEEP_INSTANCES: Field =
    Field("keepInstances", Flag, "Apps keep their number of instances if their documents name none.");
pub(super) const KEEP_INSTANCES_OF_APP: Field = Field(
    "keepInstances",
    Flag,
    "The app keeps its number of instances if the document names none, and the smaller capacities of its \
     `upgradeStrategy` if it rolls back to a `version`, unless nothing else differs.",
);
pub(super) const RELEASE: Field =
    Field("release", Text, "Records the change as a release with this message, which may be empty.");
pub(super) const USER: Field = Field("user", Text, "Who makes the release.");
pub(super) const COMMIT: Field = Field("commit", Text, "The commit of the release.");
pub(super) const DIRTY: Field = Field("dirty", Flag, "The working tree differed from that commit.");
pub(super) const TO_RELEASE: Field = Field(
    "to",
    Text,
    "The number of the release; without it, the last other one that has neither failed nor been rolled back.",
);
pub(super) const EXPIRES: Field =
    Field("expires", Text, "Seconds until the top-level group is deleted with its data, or `never`.");
pub(super) const STRICT: Field = Field("strict", Flag, "Refuses documents with unknown fields.");
pub(super) const EXTENSIONS: Field =
    Field("extensions", Flag, "Shows fields that Marathon and Metronome do not have.");
pub(super) const JOB_EXTENSIONS: Field = Field(
    "extensions",
    Flag,
    "Shows fields that Metronome does not have. Without it the job keeps those that the document does not name.",
);
pub(super) const STALE: Field =
    Field("stale", Flag, "Reads the copy of the master that is asked, which may be behind.");
pub(super) const SCALE: Field =
    Field("scale", Flag, "Lowers the number of instances instead of starting replacements.");
pub(super) const WIPE: Field = Field("wipe", Flag, "Removes the instances with their data.");
pub(super) const WIPE_REMOVED: Field =
    Field("wipe", Flag, "Deletes the persistent volumes of what is removed. Without it they are set aside.");
pub(super) const CONTAINER: Field =
    Field("container", Text, "The name of one of several containers; the first main one without it.");
pub(super) const HOST: Field = Field("host", Text, "Only tasks on this host.");
pub(super) const LIMIT: Field =
    Field("limit", Integer, "Ends the list after so many items. The header `Link` leads to the next ones.");
pub(super) const CURSOR: Field =
    Field("cursor", Text, "Continues a list: the header `Link` of the page before has it.");
pub(super) const DRY_RUN: Field = Field("dryRun", Flag, "Says what would happen, and changes nothing.");
pub(super) const EMBED_APP: Field = Field(
    "embed[]",
    Choice(&["tasks", "counts", "deployments", "readiness", "lastTaskFailure", "taskStats", "failures"]),
    "Further parts of each app.",
);
pub(super) const EMBED_GROUP: Field = Field(
    "embed[]",
    Choice(&["group.groups", "group.apps", "group.pods", "apps.tasks", "apps.counts"]),
    "Only these parts.",
);
pub(super) const EMBED_HOOK_JOB: Field =
    Field("embed[]", Choice(&["hookJob"]), "Adds the hook job to the answer.");
pub(super) const EMBED_JOB: Field = Field(
    "embed[]",
    Choice(&["activeRuns", "history", "historySummary", "schedules"]),
    "Further parts of each job.",
);
pub(super) const EMBED_TASKS: Field =
    Field("embed[]", Choice(&["tasks"]), "Adds the tasks of each agent with their use.");
