//! Masks what may be a password where a definition is shown unasked, as in plans, which end up in the logs of CI.
//!
//! Variables and lone arguments can have any name, so they are masked unless they look harmless. In commands and other text, only what
//! looks like a password is.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use crate::app::HIDDEN_VALUE;

/// Parts of the names of variables, options, headers and labels with secrets.
const NAMES: &str = r"pass|pwd|pw\b|secret|token|key|auth|credential|salt|cookie|signature|\bsig\b|pin\b";
/// The longest value of a variable that is shown, in bytes: enough for `false`, `debug` or a port.
pub(super) const HARMLESS_BYTES_MAX: usize = 5;
/// A word of the shell.
const WORD: &str = r#"(?:"[^"]*"|'[^']*'|[^\s'"])+"#;

static SECRET_NAME: LazyLock<Regex> = LazyLock::new(|| pattern(NAMES));
/// An argument that only says where something listens: an address with its port, or a URL of this machine.
static PLACE: LazyLock<Regex> = LazyLock::new(|| {
    let host = r"(?:localhost|[\d.]{7,15}|\[[\d:]+\])";
    pattern(&format!(r"^(?:{host}?:\d{{1,5}}|https?://{host}(?::\d{{1,5}})?(?:/[a-z_/-]{{0,12}})?)$"))
});
static WORDS: LazyLock<Regex> = LazyLock::new(|| pattern(WORD));
/// People leave `/` and `@` in passwords unencoded, so this goes to the last `@`.
static IN_URL: LazyLock<Regex> = LazyLock::new(|| pattern(r"(://[^\s:/]*:)\S+@"));
/// The group is what comes before a secret.
static IN_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    let named = format!(r#"(?:{NAMES})[\w.-]*["']?(?:=|:\s+(?:bearer\s+|basic\s+)?)"#);
    let option = format!(r"(?:^|\s)-[\w.-]*(?:{NAMES})[\w.-]*\s+");
    let short = r"(?:mysql|maria|mongo|sshpass)[^;&|]*?\s(?-i:-p)\s*|sqlcmd[^;&|]*?\s-P\s*|-cli\b[^;&|]*?\s-a\s+|\s(?:-u|--user)\s+[^\s:]+:";
    pattern(&format!("({named}|{option}|{short}){WORD}"))
});

fn pattern(text: &str) -> Regex {
    Regex::new(&format!("(?i){text}")).expect("a constant")
}

/// Masks the passwords of the URLs in a text.
pub fn mask_urls(text: &str) -> String {
    IN_URL.replace_all(text, format!("${{1}}{HIDDEN_VALUE}@")).into_owned()
}

/// Masks what looks like a password in a command or a similar text.
pub fn mask_text(text: &str) -> String {
    IN_TEXT.replace_all(&mask_urls(text), format!("${{1}}{HIDDEN_VALUE}")).into_owned()
}

/// Masks the command of a check, which often logs in. Only the places that it asks stay.
fn mask_check(command: &str) -> String {
    let words = Vec::from_iter(WORDS.find_iter(command).map(|word| word.as_str().trim_matches(['"', '\''])));
    // A number after an option may be a password too.
    let has_password = mask_text(&words.join(" ")).contains(HIDDEN_VALUE);

    let mut shown = Vec::new();
    for (position, word) in words.iter().enumerate() {
        let follows_option = position > 0 && ["-p", "--port"].contains(&words[position - 1]);
        let is_port = follows_option && !has_password && word.parse::<u16>().is_ok();
        shown.push(if is_port || PLACE.is_match(word) { word } else { HIDDEN_VALUE });
    }
    shown.dedup();
    shown.join(" ")
}

/// Whether a variable, a label or an option has a name like those of passwords.
pub(super) fn is_secret_name(name: &str) -> bool {
    SECRET_NAME.is_match(name)
}

/// Masks the value of the field at a path such as `healthChecks[0].command`.
pub(super) fn mask_field(path: &str, value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let is_variable = fields.get("key").is_some_and(|key| key == "env");
            for (key, value) in
                fields.iter_mut().filter(|(key, _)| *key != "key" || !path.ends_with("parameters"))
            {
                mask_field(&format!("{path}.{}", if is_variable { "env" } else { key }), value);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| mask_field(path, item)),
        Value::String(text) if path.ends_with("command.value") => *text = mask_check(text),
        Value::String(text) => {
            let has = |names: &[&str]| path.split(['.', '[']).any(|step| names.contains(&step));
            let is_hidden = if has(&["env", "environment", "requestHeaders"]) {
                text.len() > HARMLESS_BYTES_MAX || SECRET_NAME.is_match(path)
            } else if has(&["args", "argv"]) {
                !text.starts_with("--") && text.len() > 2 && !PLACE.is_match(text)
            } else {
                // Traefik's keys have the names of routers in the middle.
                let name = path.rsplit('.').next().unwrap_or_default();
                name == "users" || has(&["labels", "options"]) && SECRET_NAME.is_match(name)
            };
            *text = match is_hidden {
                true => HIDDEN_VALUE.to_owned(),
                false if has(&["uri"]) => crate::app::uri_without_values(&mask_urls(text)),
                false => mask_text(text),
            };
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::explain::field_change::{document_changes, summary};

    #[test]
    fn no_change_shows_a_password_wherever_it_is() {
        for document in [
            json!({"env": {"ANY": "hunter2"}}),
            json!({"containers": [{"environment": {"key": "hunter2"}}]}),
            json!({"args": ["--requirepass", "hunter2", "--db-password=hunter2", "-phunter2"]}),
            json!({"cmd": "PGPASSWORD='a hunter2' psql; redis-server --requirepass \"hunter2\"; redis-cli -a hunter2"}),
            json!({"cmd": "curl -u ann:hunter2 -H 'Authorization: Bearer hunter2' amqp://:a/hunter2@b/?token=hunter2"}),
            json!({"healthChecks": [{"command": {"argv": ["ping", "hunter2"], "value": "'ping' 'hunter2'"}}]}),
            json!({"backupDump": "mysqldump -P 3306 -uroot -phunter2 shop"}),
            json!({"fetch": [{"uri": "https://hunter2@a/b?c=hunter2"}]}),
            json!({"labels": {"traefik.http.middlewares.a.basicauth.users": "ann:hunter2", "HAPROXY_0_AUTH": "hunter2"}}),
            json!({"parameters": [{"key": "label", "value": "a.basicauth.users=ann:hunter2"}]}),
            json!({"routes": [{"basicAuth": {"users": "ann:hunter2"}, "requestHeaders": {"X-A": "hunter2"}}]}),
        ] {
            let rotated = document.to_string().replace("hunter2", "hunter3").parse().unwrap();
            for change in [json!({}), rotated].iter().flat_map(|other| document_changes(&document, other)) {
                let shown = format!("{:?} {}", change.masked(), summary(std::slice::from_ref(&change)));
                assert!(shown.contains(HIDDEN_VALUE) && !shown.contains("hunter"), "{shown}");
            }
        }
    }

    #[test]
    fn a_check_shows_only_where_it_asks() {
        for (command, shown) in [
            ("curl -f http://localhost:8001/health || exit 1", "* http://localhost:8001/health *"),
            ("'pg_isready' '-p' '5433'", "* 5433"),
            ("'sshpass' '-p' '1234' 'ssh'", "*"),
            ("ping 'a :1234 b' 1234 http://localhost/?key=1", "*"),
        ] {
            assert_eq!(mask_check(command), shown.replace('*', HIDDEN_VALUE));
        }
    }

    #[test]
    fn harmless_values_stay() {
        let document = json!({"env": {"LEVEL": "debug"}, "cmd": "mkdir -p a && serve --port 80 http://b:81/c", "args": ["--workers=4", "0.0.0.0:8001"],
            "image": "keycloak:26@sha256:ab", "secrets": {"password": {"source": "shop/key"}}});
        assert!(document_changes(&json!({}), &document).iter().all(|change| change.masked() == *change));
    }
}
