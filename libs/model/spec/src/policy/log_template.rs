//! Templates in log options of containers. The Docker Engine evaluates them as root, outside of the limits of the container,
//! and its functions can take any amount of memory and time.

use crate::app::DockerParameter;

/// Longest log option with a template, and longest tag, in bytes: the tag is written with each line of the log.
const BYTES_MAX: usize = 256;
/// The templates that only insert a short text.
const FIELDS: &[&str] = &[".DaemonName", ".FullID", ".ID", ".ImageFullID", ".ImageID", ".ImageName", ".Name"];

/// Whether a parameter is a log option with a template that is long or does more than insert [`FIELDS`].
pub(super) fn is_costly(parameter: &DockerParameter) -> bool {
    let value = &parameter.value;
    let is_tag = value.split('=').next().is_some_and(|name| name == "tag" || name.ends_with("-tag"));
    // What comes before the first template is plain text.
    let mut parts = value.split("{{").skip(1);
    let is_field =
        |part: &str| part.split_once("}}").is_some_and(|(field, _)| FIELDS.contains(&field.trim()));
    let is_long = value.len() > BYTES_MAX && (is_tag || value.contains("{{"));
    parameter.key == "log-opt" && (is_long || !parts.all(is_field))
}

/// Says what is refused, and what is allowed instead.
pub(super) fn refusal() -> String {
    let fields: Vec<String> = FIELDS.iter().map(|field| format!("{{{{{field}}}}}")).collect();
    format!("a tag or template of more than {BYTES_MAX} bytes or with more than {}", fields.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_only_insert_short_texts() {
        let long = format!("tag={}", "x".repeat(BYTES_MAX));
        for (value, expected) in [
            ("tag=web", false),
            ("tag=shop/{{.Name}}/{{ .ID }}", false),
            ("labels={{.Name}}", false),
            ("tag={{.Name}}{{range .Config}}{{end}}", true),
            ("awslogs-stream={{printf \"%99999999d\" 1}}", true),
            ("tag={{.Name", true),
            (long.as_str(), true),
        ] {
            let parameter = DockerParameter { key: "log-opt".to_owned(), value: value.to_owned() };
            assert_eq!(is_costly(&parameter), expected, "{value}");
        }
    }
}
