//! Tests of priorities and of best-effort runs in the documents of apps, pods and jobs.

use gantry_spec::app::{self, AppUpdate};
use gantry_spec::features::Features;
use gantry_spec::limits::PRIORITY_MAX;
use gantry_spec::policy::Policy;
use gantry_spec::{App, Job, RunId, Violations, job, pod};
use serde_json::{Value, json};

fn app_with(priority: &Value) -> Result<App, Violations> {
    app::create(&json!({"id": "/web", "cmd": "true", "priority": priority}), &Features::default())
}

fn pod_with(priority: &Value) -> Result<App, Violations> {
    let container =
        json!({"name": "a", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "true"}}});
    pod::create(&json!({"id": "/pod", "containers": [container], "priority": priority}), &Features::default())
}

fn job_document(priority: &Value) -> Value {
    json!({"id": "report", "priority": priority, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}})
}

fn best_effort_job(field: &str, value: Value) -> Result<Job, Violations> {
    let mut document = job_document(&json!(0));
    document["roles"] = json!([{"name": "worker"}]);
    (document["run"]["bestEffort"], document["run"][field]) = (json!(true), value);
    job::create(&document)
}

#[test]
fn a_priority_is_a_whole_number_within_the_limit() {
    let max = i64::from(PRIORITY_MAX);
    for priority in [-max, 0, max] {
        let given = json!(priority);
        let of_job = job::create(&job_document(&given)).unwrap().priority;
        let read = [app_with(&given).unwrap().priority, pod_with(&given).unwrap().priority, of_job];
        assert_eq!(read.map(i64::from), [priority; 3]);
    }
    for given in [json!(max + 1), json!(-max - 1), json!(i64::MIN), json!(0.5), json!("high")] {
        for refusal in
            [app_with(&given).err(), pod_with(&given).err(), job::create(&job_document(&given)).err()]
        {
            let refusal = refusal.unwrap_or_else(|| panic!("{given} is accepted"));
            assert!(refusal.list[0].path.ends_with("priority"), "{given}: {refusal:?}");
        }
    }
    let refusal = app_with(&json!(99_999_999_999_i64)).unwrap_err();
    assert_eq!(refusal.list[0].message, format!("must be from -{max} to {max}"));
}

#[test]
fn a_priority_is_shown_only_with_extensions_and_only_if_it_is_set() {
    let shown = |priority: i32| {
        let given = json!(priority);
        let (app, of_pod) = (app_with(&given).unwrap(), pod_with(&given).unwrap());
        let job = job::create(&job_document(&given)).unwrap();
        let plain = [
            json!(app.without_extensions()),
            pod::document(&of_pod.without_extensions()),
            json!(job.without_extensions()),
        ];
        assert!(plain.iter().all(|document| document.get("priority").is_none()), "{plain:?}");
        [json!(app), pod::document(&of_pod), json!(job)].map(|document| document["priority"].as_i64())
    };
    assert_eq!((shown(-3), shown(0)), ([Some(-3); 3], [None; 3]));
}

#[test]
fn an_update_keeps_the_priority_unless_it_names_one() {
    let current = app_with(&json!(7)).unwrap();
    for (update, priority) in [(json!({"instances": 2}), 7), (json!({"priority": 0}), 0)] {
        let Ok(AppUpdate::Define(updated)) = app::update(&current, &update, &Features::default()) else {
            panic!("{update} is not accepted")
        };
        assert_eq!(updated.priority, priority);
    }
}

#[test]
fn the_nearest_cap_of_priorities_applies_and_its_refusal_names_the_flag() {
    let capped = |max| Policy { max_priority: Some(max), ..Policy::default() };
    let app = app_with(&json!(6)).unwrap();
    let root = gantry_spec::ids::GroupId::root();
    assert!(Policy::default().raised_priority(&app, &root).is_empty());
    assert!(capped(6).within(&capped(5)).raised_priority(&app, &root).is_empty());
    let found = Policy::default().within(&capped(5)).raised_priority(&app, &root);
    assert!(found[0].message.contains("policies set / --max-priority 6"), "{found:?}");
}

#[test]
fn the_tasks_of_a_best_effort_job_have_the_lowest_cpu_weight() {
    let job = best_effort_job("cpus", json!(4)).unwrap();
    let definition = job.role_definition(&RunId::lowest(job.id.clone()), 0);
    assert!(definition.best_effort);
    assert_eq!(definition.cpu_shares(), 2);
    assert!(!job.without_extensions().run.best_effort);
}

#[test]
fn only_jobs_that_need_nothing_for_themselves_are_best_effort() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    for (field, value) in [("gpus", json!(1)), ("devices", json!({"fpga": 1})), ("volumes", json!([volume]))]
    {
        let refusal = format!("{:?}", best_effort_job(field, value).unwrap_err());
        assert!(refusal.contains("bestEffort cannot be combined"), "{field}: {refusal}");
    }
    let of_app = app::create(&json!({"id": "/web", "cmd": "true", "bestEffort": true}), &Features::default());
    assert!(!of_app.unwrap().best_effort, "like any unknown field it is ignored");
}
