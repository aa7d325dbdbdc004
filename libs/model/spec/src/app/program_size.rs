//! Refuses commands and variables with which Linux would start no program ("Argument list too long").

use std::collections::BTreeMap;

use super::{App, EnvValue};
use crate::limits::{ARGUMENT_BYTES_MAX, ARGUMENTS_BYTES_MAX, LABELS_MAX};
use crate::validation::violation::Violation;

/// What the kernel needs for a string besides its text: a pointer, and the zero at its end.
const STRING_OVERHEAD: usize = 9;

/// What a task's program is started with.
pub(crate) struct ProgramInput<'a> {
    pub(crate) cmd: Option<&'a str>,
    pub(crate) args: &'a [String],
    pub(crate) env: &'a BTreeMap<String, EnvValue>,
}

impl ProgramInput<'_> {
    /// Returns what is too long. `at` is the path of the object that has these fields.
    pub(crate) fn violations(&self, at: &str) -> Vec<Violation> {
        let mut sizes = Vec::from_iter(self.cmd.map(|cmd| (format!("{at}/cmd"), cmd.len())));
        sizes.extend(
            self.args.iter().enumerate().map(|(n, argument)| (format!("{at}/args({n})"), argument.len())),
        );
        for (name, value) in self.env {
            if let EnvValue::Plain(text) = value {
                sizes.push((format!("{at}/env/{name}"), name.len() + 1 + text.len()));
            }
        }

        let total: usize = sizes.iter().map(|(_, bytes)| bytes + STRING_OVERHEAD).sum();
        if let Some((path, bytes)) = sizes.into_iter().find(|(_, bytes)| *bytes > ARGUMENT_BYTES_MAX) {
            let message = format!(
                "has {bytes} bytes, and a program can get at most {ARGUMENT_BYTES_MAX} in one argument or variable: put it \
                 into a file"
            );
            return vec![Violation::new(path, message)];
        }
        let message =
            format!("the variables and the command together can have at most {ARGUMENTS_BYTES_MAX} bytes");
        Vec::from_iter((total > ARGUMENTS_BYTES_MAX).then(|| Violation::new(format!("{at}/env"), message)))
    }
}

/// Returns what is too long in any container of an app or a pod.
pub(crate) fn app_violations(app: &App) -> Vec<Violation> {
    let mut found = label_violations(&app.labels);
    let at = if app.is_pod() { "/containers" } else { "" };
    for container in app.template().containers() {
        let App { cmd, args, env, .. } = &*container.definition();
        found.extend(ProgramInput { cmd: cmd.as_deref(), args, env }.violations(at));
    }
    found
}

/// Tasks get each label as a variable, and all their names in a further one.
pub(crate) fn label_violations(labels: &BTreeMap<String, String>) -> Vec<Violation> {
    let name_bytes: usize = labels.keys().map(|name| name.len() + 1).sum();
    let message = format!(
        "at most {LABELS_MAX} labels are supported, whose names have {ARGUMENT_BYTES_MAX} bytes together"
    );
    let is_over = labels.len() > LABELS_MAX || name_bytes > ARGUMENT_BYTES_MAX;
    Vec::from_iter(is_over.then(|| Violation::new("/labels", message)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::validation::features::Features;

    fn refused_paths(mut fields: Value) -> [Vec<String>; 2] {
        let paths = |violations: crate::Violations| violations.list.into_iter().map(|it| it.path).collect();
        let labels = fields.as_object_mut().unwrap().remove("labels").unwrap_or(json!({}));
        (fields["cpus"], fields["mem"], fields["disk"]) = (1.into(), 32.into(), 0.into());
        let job = crate::job::create(&json!({"id": "a", "labels": labels, "run": fields}));
        (fields["id"], fields["labels"]) = ("/a".into(), labels);
        let app = crate::app::create(&fields, &Features::default());
        [app.err().map(paths).unwrap_or_default(), job.err().map(paths).unwrap_or_default()]
    }

    #[test]
    fn a_text_that_linux_would_refuse_is_refused_with_its_field() {
        let (longest, long) = ("x".repeat(ARGUMENT_BYTES_MAX), "x".repeat(128 << 10));
        assert!(refused_paths(json!({"cmd": longest})).iter().all(Vec::is_empty));
        assert_eq!(refused_paths(json!({"cmd": long})), [["/cmd"], ["/run/cmd"]]);
        assert_eq!(refused_paths(json!({"cmd": "true", "env": {"A": long}})), [["/env/A"], ["/run/env/A"]]);
        let many = |count: usize, value: &str| Value::from_iter((0..count).map(|n| (format!("V{n}"), value)));
        assert_eq!(
            refused_paths(json!({"cmd": "true", "env": many(16, &long[..100_000])})),
            [["/env"], ["/run/env"]]
        );
        assert_eq!(
            refused_paths(json!({"cmd": "true", "labels": many(20_000, "")})),
            [["/labels"], ["/labels"]]
        );
    }
}
