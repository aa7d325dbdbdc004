//! Describes each field of a job for people and programs: `docs/fields.md` and `GET /v2/openapi.json`. The types are those of
//! `schema`, which checks documents.

use serde_json::{Value, json};

use super::schema::{self, Schema, SchemaField, type_of_schema};
use crate::validation::field::{self, schema_at};

/// The end of a field's path, with its meaning. The longest end that fits a path counts, so fields that several objects
/// have are described once.
const MEANINGS: &[(&str, &str)] = &[
    ("id", "Required. The name, a path such as `prod.report`."),
    ("description", "A text for people."),
    ("labels", "Texts of your own."),
    ("labels.*", ""),
    ("dependencies", "Jobs that have to succeed before this one runs."),
    ("dependencies[].id", "Required. The id of the job."),
    ("schedules", "When the job runs by itself."),
    ("schedules[].id", "Required. The name of the schedule."),
    ("cron", "Required. Minute, hour, day of month, month and day of week, such as `0 3 * * *`."),
    ("timezone", "The time zone of `cron`, such as `Europe/Berlin`."),
    ("startingDeadlineSeconds", "A run that cannot begin within this time is left out."),
    ("concurrencyPolicy", "With `FORBID` a run is left out while an earlier one is in progress."),
    ("enabled", "Whether the schedule starts runs."),
    ("run", "What a run does."),
    ("results", "Keeps the output of each task in the cluster's store. Metronome does not have this field."),
    (
        "results.paths",
        "Files and directories that are kept with it, relative to the working directory or the sandbox.",
    ),
    ("keepSeconds", "How long they are kept after the end of the run; a week without it."),
    (
        "checkpoint",
        "A directory that the next attempt gets, on any machine. Metronome does not have this field.",
    ),
    ("checkpoint.path", "Required. Its path, relative to the working directory or the sandbox."),
    ("checkpoint.intervalSeconds", "Time between two saves while the task runs; 300 without it."),
    (
        "checkpoint.marker",
        "A file in it that the program writes last, by its whole relative path. Nothing is saved while a file beside or below it is newer.",
    ),
    ("cpus", "Cores that are reserved for each task."),
    ("mem", "Memory that is reserved for each task, in MiB. A task that uses more is killed."),
    ("disk", "Space for the files of each task, in MiB; 0 is no limit."),
    ("gpus", "GPUs of each task."),
    (
        "devices",
        "Other devices of each task, by the names that the agents give them. Metronome does not have this field.",
    ),
    ("devices.*", "Their number."),
    ("cmd", "A command for the shell."),
    ("args", "The program's arguments, in place of `cmd`."),
    (
        "user",
        "The user as whom the command runs. A container of `docker` has that of its image, or the parameter `user`.",
    ),
    ("env", "Environment variables."),
    ("env.*", "The value, or an object with the name of a secret in `secret`."),
    ("secrets", "Secrets of the cluster that `env` and volumes refer to."),
    ("secrets.*", ""),
    ("source", "Required. The name of the secret in the cluster."),
    ("artifacts", "Files to download into the task's directory before the start."),
    ("uri", "Required. The address of the file."),
    ("extract", "Unpacks an archive."),
    ("executable", "Makes the file executable."),
    ("cache", "Stored, without an effect."),
    (
        "files",
        "Local files and directories of which each task gets a copy. Metronome does not have this field.",
    ),
    (
        "files[].source",
        "The local path, relative to the definition. `clusterctl` uploads it, and sends `tree` in its place.",
    ),
    ("tree", "The id of the upload, which is a hash of its content."),
    (
        "target",
        "Required. The path in the task. A relative one is in the sandbox; an absolute one needs an image.",
    ),
    ("readOnly", "Whether the task may only read its copy."),
    ("docker", "An image to run with the Docker Engine."),
    ("image", "Required. The image."),
    ("privileged", "Gives the container all rights on the machine."),
    ("forcePullImage", "Asks the registry for a newer image for each run, even if the machine has one."),
    ("parameters", "Options of `docker run`."),
    ("key", "Required. The name of the option, without dashes."),
    ("parameters[].value", "Required. Its value."),
    ("ucr", "An image as the containerizer of Mesos takes it. The Docker Engine runs it."),
    ("image.id", "Required. The name of the image."),
    ("kind", "The kind of image."),
    ("forcePull", "Asks the registry for a newer image for each run, even if the machine has one."),
    ("volumes", "Directories of the container, as in `container.volumes` of an app."),
    ("networks", "The network of the task; without one it is that of the machine."),
    ("mode", "Required. `host`, `container/bridge`, or `container` with a `name`."),
    ("networks[].name", "The name of the Docker network."),
    ("placement", "Which agents take the task."),
    ("constraints", "Conditions that an agent has to meet."),
    ("attribute", "Required. An attribute of the agent, or `hostname`."),
    ("operator", "Required. `IS` compares texts, `LIKE` and `UNLIKE` take a regular expression."),
    ("constraints[].value", "What the attribute is compared with."),
    ("maxLaunchDelay", "Longest pause before a task that has failed is started again, in seconds."),
    ("restart", "What follows a failure."),
    ("policy", "Required. `ON_FAILURE` starts the task again."),
    ("activeDeadlineSeconds", "Time after the creation of the run in which its task is started again."),
    ("attempts", "Most restarts of a run. Metronome does not have this field."),
    (
        "scope",
        "With `JOB`, the default, one failure restarts all instances, with `INSTANCE` only the one that has failed. Metronome does not have this field.",
    ),
    (
        "stopAfterSeconds",
        "Time without a leader after which their agent ends the tasks, so that they have ended when others take their places; 0 is never. 300 without it in a job with `roles` whose policy is `ON_FAILURE` (15 with a `framework`), else never. Metronome does not have this field.",
    ),
    (
        "requeueExitCode",
        "A task that exits with this code returns to the queue with a new time limit, and uses no attempt. Metronome does not have this field.",
    ),
    (
        "requeueInterrupted",
        "Whether a task does so after an eviction, a drain or the loss of its machine. Without it, only after an eviction. Metronome does not have this field.",
    ),
    (
        "taskKillGracePeriodSeconds",
        "Time from SIGTERM to SIGKILL; 3 without it, or 30 with a `checkpoint` or a writable volume.",
    ),
    ("maxRunSeconds", "A run that takes longer is stopped. Metronome does not have this field."),
    (
        "priority",
        "Runs of higher priority are placed first, and evict work of lower priority if there is no room; 0 without it. Metronome does not have this field.",
    ),
    (
        "queuePriority",
        "Of runs with the same `priority`, those with a higher value are placed first. It evicts nothing; 0 without it. Metronome does not have this field.",
    ),
    (
        "bestEffort",
        "Tasks use the CPU and memory that services have reserved and leave unused, and are evicted when these need it. Metronome does not have this field.",
    ),
    ("notice", "Tells a task some time before a planned end. Metronome does not have this field."),
    (
        "initContainers",
        "Containers that run to success, in order, before the command starts. They are written like `sidecars`. Metronome does not have this field.",
    ),
    (
        "sidecars",
        "Containers that run beside the command, and are stopped when it has ended. They are written like the containers of a pod, without `endpoints`, `healthCheck` and `resourceLimits`, and reserve 0.1 cores and 32 MiB by default. All containers share the directory `$MESOS_SANDBOX/shared`. Metronome does not have this field.",
    ),
    ("signal", "Required. The signal that the task gets."),
    ("seconds", "Time from this signal to SIGTERM."),
    (
        "roles",
        "The kinds of instances of a run, which get their places together. Each has the fields of `run` that it does not name itself. Metronome does not have this field.",
    ),
    (
        "array",
        "Makes a run execute its command once for each index, which the task finds in `GANTRY_INDEX`. Retries and `maxRunSeconds` then apply to each index. Metronome does not have this field.",
    ),
    (
        "array.indexes",
        "Numbers and ranges with an optional step, such as `0-299` or `1,4,10-90:10`. By default one for each line.",
    ),
    ("array.lines", "The value of `GANTRY_LINE` for each index, from 0."),
    (
        "array.batch",
        "Maximum number of indexes that one task runs in turn. After a crash, they may run again.",
    ),
    (
        "array.backupTasks",
        "When nothing is left to start, slow indexes get a second task on another machine. The first success counts.",
    ),
    ("array.maxParallel", "Maximum number of tasks at once. By default as many as fit."),
    (
        "framework",
        "Connects the instances of `roles` as PyTorch, MPICH or ps-lite expect. Metronome does not have this field.",
    ),
    ("roles[].name", "Required. The name, which the DNS names of the instances begin with."),
    ("instances", "Number of instances. With `maxInstances` it is the minimum."),
    (
        "maxInstances",
        "Makes the job elastic: the role gets up to this many instances from spare capacity, and gives them back when the room is needed. Only the last role may have it.",
    ),
    ("growAfterSeconds", "Time for which room has to stay free before the run grows into it; 60 without it."),
    (
        "completes",
        "The run succeeds when the instances of these roles have ended with 0; without any, when all have.",
    ),
    (
        "healthChecks",
        "Checks of each instance, written like those of an app. An instance that fails them is stopped and has failed. The next role starts when all instances pass.",
    ),
    (
        "roles[].restart",
        "What follows the failure of an instance of this role. What it does not name is as in `run.restart`.",
    ),
    ("portDefinitions", "The ports of each instance."),
    ("port", "Required. The port of the machine; 0 is any free one."),
    ("protocol", "The protocol."),
    ("portDefinitions[].name", "The name of the port."),
];

/// A job that names only what it must, except for lists, whose elements have defaults too.
const EXAMPLE: &str = r#"{"id": "a", "schedules": [{"id": "s1", "cron": "0 3 * * *"}], "run": {"cpus": 1, "mem": 32,
    "disk": 0, "docker": {"image": "a"}, "artifacts": [{"uri": "http://a/b"}], "notice": {"signal": "SIGTERM"}},
    "roles": [{"name": "a", "portDefinitions": [{"port": 0}], "notice": {"signal": "SIGTERM"}}]}"#;

/// Returns the JSON Schema of a job, with the defaults.
pub fn json_schema() -> Value {
    let mut schema = to_json_schema(&schema::JOB);
    for path in paths(&schema, "") {
        if let Some((_, meaning)) = meaning_of(&path).filter(|(_, meaning)| !meaning.is_empty()) {
            schema_at(&mut schema, &path)["description"] = (*meaning).into();
        }
    }
    let document: Value = serde_json::from_str(EXAMPLE).unwrap_or_default();
    if let Ok(job) = super::create(&document) {
        field::add_defaults(&mut schema, Some(&document), &json!(job));
    }
    schema
}

/// Returns the JSON Schema of a schedule.
pub(crate) fn schedule_json_schema() -> Value {
    json_schema()["properties"]["schedules"]["items"].take()
}

fn to_json_schema(schema: &Schema) -> Value {
    match schema {
        Schema::Choice(texts) => json!({"type": "string", "enum": texts}),
        Schema::EnvValue => json!({"type": ["string", "object"]}),
        Schema::List(item) => json!({"type": "array", "items": to_json_schema(item)}),
        Schema::Map(value) => json!({"type": "object", "additionalProperties": to_json_schema(value)}),
        Schema::Object(fields) | Schema::OpenObject(fields, _) if !fields.is_empty() => {
            let properties: Value = fields
                .iter()
                .map(|field| match field {
                    SchemaField::Required(name, schema) | SchemaField::Optional(name, schema) => {
                        (*name, to_json_schema(schema))
                    }
                })
                .collect();
            let required = fields.iter().filter_map(|field| match field {
                SchemaField::Required(name, _) => Some(*name),
                SchemaField::Optional(..) => None,
            });
            json!({"type": "object", "properties": properties, "required": required.collect::<Vec<_>>()})
        }
        other => json!({"type": type_of_schema(other)}),
    }
}

/// Returns the paths of all fields of a schema, those of lists without `[]` at their end.
fn paths(schema: &Value, path: &str) -> Vec<String> {
    if let Some(items) = schema.get("items") {
        return paths(items, &format!("{path}[]"));
    }
    let fields = schema["properties"].as_object().into_iter().flatten();
    let fields = fields.map(|(name, schema)| (name.as_str(), schema));
    let all = fields.chain(schema.get("additionalProperties").map(|schema| ("*", schema)));
    all.flat_map(|(name, schema)| {
        let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        let below = paths(schema, &path);
        std::iter::once(path).chain(below)
    })
    .collect()
}

/// Returns where a job has a field of this name. Of those that both `run` and the roles have, it is that of `run`.
pub(super) fn place_of(name: &str) -> Option<String> {
    let paths = paths(&to_json_schema(&schema::JOB), "");
    let is_in_run = |own: &str| paths.contains(&format!("run.{own}"));
    // A `name` outside of the roles is meant as the id of the job.
    let is_candidate =
        |path: &&str| path.strip_prefix("roles[].").is_none_or(|own| own != "name" && !is_in_run(own));
    field::place_of(name, paths.iter().map(String::as_str).filter(is_candidate)).map(str::to_owned)
}

/// Returns the line that describes the field at a path.
fn meaning_of(path: &str) -> Option<&'static (&'static str, &'static str)> {
    let fits = |end: &str| path.strip_suffix(end).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    MEANINGS.iter().filter(|(end, _)| fits(end)).max_by_key(|(end, _)| end.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_is_described_and_each_description_is_of_a_field() {
        let paths = paths(&to_json_schema(&schema::JOB), "");
        let missing: Vec<_> = paths.iter().filter(|path| meaning_of(path).is_none()).collect();
        assert!(missing.is_empty(), "`libs/model/spec/src/job/fields.rs` lacks {missing:?}");
        let used: Vec<_> = paths.iter().filter_map(|path| meaning_of(path)).collect();
        let unused: Vec<_> = MEANINGS.iter().filter(|line| !used.contains(line)).collect();
        assert!(unused.is_empty(), "there are no fields like {unused:?}");
    }

    #[test]
    fn a_field_in_the_wrong_object_has_one_right_place() {
        for (name, place) in [
            ("cmd", Some("run.cmd")),
            ("cron", Some("schedules[].cron")),
            ("instances", Some("roles[].instances")),
            ("schedules", Some("schedules")),
            ("name", None),
        ] {
            assert_eq!(place_of(name).as_deref(), place, "{name}");
        }
    }

    #[test]
    fn the_time_without_a_leader_is_described_with_its_default() {
        let (_, meaning) = meaning_of("run.restart.stopAfterSeconds").unwrap();
        assert!(
            meaning.contains(&format!(" {} without it", super::super::roles::STOP_AFTER_SECONDS)),
            "{meaning}"
        );
    }

    #[test]
    fn defaults_are_those_of_a_job_that_does_not_name_the_field() {
        super::super::create(&serde_json::from_str(EXAMPLE).unwrap()).unwrap();
        let mut schema = json_schema();
        for (path, default) in [
            ("run.maxLaunchDelay", json!(3600)),
            ("run.restart.policy", json!("NEVER")),
            ("run.artifacts[].extract", json!(true)),
            ("run.notice.seconds", json!(30)),
            ("roles[].instances", json!(1)),
        ] {
            assert_eq!(schema_at(&mut schema, path)["default"], default, "{path}");
        }
        assert_eq!(schedule_json_schema()["required"], json!(["id", "cron"]));
    }
}
