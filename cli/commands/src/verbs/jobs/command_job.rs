//! Turns the options of `clusterctl run -- COMMAND` into the definition of a job.

use serde_json::{Value, json};
use spec::job::{Framework, TEMPORARY_LABEL};
use uuid::Uuid;

use super::interactive::{HOLDER, after_login, shell_command, with_place};
use crate::args::RunArgs;
use crate::args::run_task::TaskArgs;

/// The role of the instances that `run --instances` starts.
const INSTANCES_ROLE: &str = "worker";
/// Enough to reach the previous checkpoint after a crash that has left an unreadable one.
const CHECKPOINT_RETRIES: u32 = 3;

/// Returns the job of a command. Unless it has a name, it is in `group`, the path of the only group that the client may change.
pub fn job_of(args: &RunArgs, group: &str) -> Value {
    let temporary = || format!("{}/run-{}", group.trim_end_matches('/'), Uuid::new_v4().simple());
    let id = args.name.clone().unwrap_or_else(|| temporary().trim_start_matches('/').replace('/', "."));
    let env: Value = args.env.iter().cloned().collect();
    let mut job =
        json!({"id": id, "run": {"cpus": args.cpus, "mem": args.mem, "disk": args.disk, "env": env}});
    match &args.image {
        Some(image) => {
            job["run"]["docker"] = json!({"image": image});
            match args.array.batch {
                Some(_) => job["run"]["cmd"] = shell_command(&args.command).into(),
                None => job["run"]["args"] = json!(args.command),
            }
        }
        // Its own exit code then counts after SIGTERM, and not that of a shell.
        None if args.results.checkpoint.is_some()
            && matches!(&args.command[..], [first, _, ..] if !first.contains('=') && !["exec", ".", "eval", "exit"].contains(&&**first)) =>
        {
            job["run"]["cmd"] = format!("exec {}", shell_command(&args.command)).into();
        }
        None => job["run"]["cmd"] = shell_command(&args.command).into(),
    }
    if args.task.login {
        job["run"]["cmd"] = after_login(job["run"]["cmd"].as_str().unwrap_or_default()).into();
    }
    if args.name.is_none() {
        job["labels"] = json!({TEMPORARY_LABEL: "true"});
    }
    if args.gpus > 0 {
        job["run"]["gpus"] = args.gpus.into();
    }
    if let Some(retries) = args.retries.or(args.results.checkpoint.as_ref().map(|_| CHECKPOINT_RETRIES)) {
        job["run"]["restart"] = match retries {
            0 => json!({"policy": "NEVER"}),
            _ => json!({"policy": "ON_FAILURE", "attempts": retries}),
        };
    }
    if let Some(seconds) = args.time {
        job["run"]["maxRunSeconds"] = seconds.into();
    }
    if let Some(priority) = args.priority {
        job["priority"] = priority.into();
    }
    if let Some(priority) = args.queue_priority {
        job["queuePriority"] = priority.into();
    }
    if args.best_effort {
        job["run"]["bestEffort"] = true.into();
    }
    if args.instances.is_some() {
        job["roles"] = json!([worker_role(args)]);
    }
    if let Some(framework) = args.gang.framework {
        job["framework"] = framework.name().into();
        job["roles"] = framework_roles(framework, args);
    }
    // Metronome allows GPUs only with `ucr`, which Docker runs as well. Jobs with roles are not bound by that.
    if let Some(image) = args.image.as_ref().filter(|_| args.gpus > 0 && job.get("roles").is_none())
        && let Some(run) = job["run"].as_object_mut()
    {
        run.remove("docker");
        run.insert("ucr".to_owned(), json!({"image": {"id": image}}));
    }
    add_task_options(&mut job["run"], &args.task);
    job
}

fn add_task_options(run: &mut Value, args: &TaskArgs) {
    run["placement"] = json!({"constraints": args.constraint});
    run["volumes"] = json!(args.volume);
    if let Some(notice) = args.notice {
        run["notice"] = json!(notice);
    }
    if let Some(user) = &args.user {
        if let Some(docker) = run.get_mut("docker") {
            docker["parameters"] = json!([{"key": "user", "value": user}]);
        }
        // It owns the sandbox. Only the image knows the names of its users.
        if run.get("docker").is_none() || user.split(':').all(|id| id.parse::<u32>().is_ok()) {
            run["user"] = json!(user);
        }
    }
    if let Some(run) = run.as_object_mut().filter(|_| args.tty) {
        run.remove("args");
        run.insert("cmd".to_owned(), with_place(HOLDER).into());
    }
}

/// Returns the roles that a framework needs. Only workers get GPUs, and the scheduler of ps-lite has next to nothing to do.
fn framework_roles(framework: Framework, args: &RunArgs) -> Value {
    let mut worker = worker_role(args);
    if framework != Framework::PsLite {
        return json!([worker]);
    }
    let [scheduler, server, _] = Framework::PS_LITE_ROLES;
    worker["completes"] = true.into();
    json!([
        {"name": scheduler, "cpus": args.cpus.min(0.5), "gpus": 0},
        {"name": server, "instances": args.gang.servers.unwrap_or(1), "gpus": 0},
        worker,
    ])
}

fn worker_role(args: &RunArgs) -> Value {
    let mut role = json!({"name": INSTANCES_ROLE, "instances": args.instances.map_or(1, |range| range.min)});
    if let Some(max) = args.instances.and_then(|range| range.max) {
        role["maxInstances"] = max.into();
    }
    if let Some(seconds) = args.grow_after {
        role["growAfterSeconds"] = seconds.into();
    }
    role
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Verb};
    use crate::output::table::text;

    #[test]
    fn a_command_gets_the_variables_of_the_options() {
        let line = ["clusterctl", "run", "-e", "A=b=c", "--env", "D=", "--", "env"];
        let Verb::Run(args) = Cli::parse_from(line).verb else { panic!("{line:?}") };
        assert_eq!(job_of(&args, "/")["run"]["env"], json!({"A": "b=c", "D": ""}));
        assert!(Cli::try_parse_from(["clusterctl", "run", "-e", "A", "--", "env"]).is_err());
    }

    #[test]
    fn a_command_has_a_priority_and_is_best_effort_only_on_request() {
        let keys = |options: &[&str]| {
            let line = [&["clusterctl", "run"], options, &["--", "id"]].concat();
            let Verb::Run(args) = Cli::parse_from(line).verb else { panic!() };
            let job = job_of(&args, "/");
            (job.get("priority").cloned(), job["run"].get("bestEffort").cloned())
        };
        assert_eq!(keys(&[]), (None, None));
        assert_eq!(keys(&["--priority", "-5", "--best-effort"]), (Some(json!(-5)), Some(json!(true))));
    }

    #[test]
    fn gpus_retries_and_a_time_limit_make_a_valid_job() {
        let run = |options: &str| {
            let line = format!("clusterctl run {options} -- id");
            let Verb::Run(args) = Cli::try_parse_from(line.split(' ')).ok()?.verb else { panic!("{line}") };
            Some(spec::job::create(&job_of(&args, "/")).unwrap().run)
        };
        let all = run("--gpus 2 --retries 3 --time 90m").unwrap();
        assert_eq!((all.gpus, all.restart.restarts_max(), all.max_run_seconds), (2, 3, Some(5400)));
        assert_eq!(run("--time 1-00:10:00").unwrap().max_run_seconds, Some(87_000));
        let placed =
            json!(run("--constraint hostname!=a.b --volume /data:in:ro --notice usr1@2m --user ann"));
        assert_eq!(
            placed["placement"]["constraints"],
            json!([{"attribute": "hostname", "operator": "UNLIKE", "value": r"a\.b"}])
        );
        assert_eq!(placed["volumes"], json!([{"containerPath": "in", "hostPath": "/data", "mode": "RO"}]));
        assert_eq!(placed["notice"], json!({"signal": "SIGUSR1", "seconds": 120}));
        assert_eq!(placed["user"], "ann");
        for wrong in [
            "--time 0:00",
            "--constraint a",
            "--constraint =b",
            "--volume a:b",
            "--volume /a:ro",
            "--notice KILL",
            "--tty --no-wait",
        ] {
            assert!(run(wrong).is_none(), "{wrong}");
        }
        assert_eq!(run("--retries 0").unwrap().restart, spec::job::RestartSpec::default());
        assert_eq!(run("--gpus 1 --image cuda").unwrap().ucr.unwrap().image.id, "cuda");
        assert_eq!(run("--gpus 1 --image cuda --instances 2").unwrap().docker.unwrap().image, "cuda");
        for wrong in ["--time 90", "--time 0s", "--time 1500ms", "--time 9999999h", "--retries x", "--job a"]
        {
            assert!(run(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn a_temporary_job_is_in_the_group_of_the_access_token() {
        let Verb::Run(args) = Cli::parse_from(["clusterctl", "run", "--disk", "9", "--", "id"]).verb else {
            panic!()
        };
        for (group, start) in [("/", "run-"), ("/shop/eu", "shop.eu.run-")] {
            let job = job_of(&args, group);
            assert!(text(job["id"].as_str()).starts_with(start) && job["run"]["disk"] == 9, "{job}");
        }
    }

    #[test]
    fn a_framework_gets_the_roles_that_it_needs() {
        for (framework, instances) in [("pytorch", 3), ("mpi", 3), ("ps-lite", 5)] {
            let line = ["clusterctl", "run", "--framework", framework, "--instances", "3", "--", "id"];
            let Verb::Run(args) = Cli::parse_from(line).verb else { panic!("{line:?}") };
            let job = spec::job::create(&job_of(&args, "/")).unwrap();
            assert_eq!((job.framework.map(Framework::name), job.instances()), (Some(framework), instances));
        }
        assert!(Cli::try_parse_from(["clusterctl", "run", "--framework", "other", "--", "id"]).is_err());
    }

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        let command = |arguments: &[&str]| {
            shell_command(&arguments.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(command(&["echo a; echo b"]), "echo a; echo b");
        assert_eq!(command(&["echo", "a b", "x=1"]), "echo 'a b' 'x=1'");
    }
}
