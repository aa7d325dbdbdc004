//! Masks the commands and other free text of a definition for a client that may not see its variables: their values, wherever they
//! stand, and what else looks like a password.

use serde_json::{Map, Value};

use super::masking::{HARMLESS_BYTES_MAX, is_secret_name, mask_text, mask_urls};
use crate::app::{App, EnvValue, HIDDEN_VALUE};

/// The fields whose texts are commands, at any depth below them.
const COMMAND_FIELDS: [&str; 7] = ["cmd", "args", "argv", "command", "shell", "exec", "backupDump"];
/// Further fields with free text.
const TEXT_FIELDS: [&str; 4] = ["description", "labels", "parameters", "url"];
const VARIABLE_FIELDS: [&str; 2] = ["env", "environment"];
/// The labels by which clients find the services of a project.
const OWN_LABELS: [&str; 2] = ["com.docker.compose.", "gantry."];
/// How many of the arguments before one may say that it is a password, as in `redis-cli -h db -p 1 -a`.
const EARLIER_ARGUMENTS: usize = 8;

/// What is to be masked in one definition.
pub struct TextMask {
    /// The longest first, since one may contain another.
    values: Vec<String>,
    /// Any part of a Compose service's commands and labels may come from a variable that its definition lacks, so only programs are shown.
    is_of_compose: bool,
}

impl TextMask {
    /// Finds the variables in the document of an app, a pod or a job.
    pub fn of(document: &Value) -> Self {
        let is_of_compose = document["labels"].get("com.docker.compose.project").is_some();
        let mut mask = Self { values: Vec::new(), is_of_compose };
        mask.add_variables_in(document);
        mask.values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        mask
    }

    fn add_variables_in(&mut self, value: &Value) {
        value.as_array().into_iter().flatten().for_each(|item| self.add_variables_in(item));
        for (key, inner) in value.as_object().into_iter().flatten() {
            if !VARIABLE_FIELDS.contains(&key.as_str()) {
                self.add_variables_in(inner);
                continue;
            }
            for (name, text) in inner.as_object().into_iter().flatten() {
                let is_secret =
                    |text: &&str| text.len() > HARMLESS_BYTES_MAX || text.len() > 1 && is_secret_name(name);
                self.values.extend(text.as_str().filter(is_secret).map(str::to_owned));
            }
        }
    }

    /// Masks one text.
    pub fn text(&self, text: &str) -> String {
        mask_text(&self.values.iter().fold(text.to_owned(), |text, value| text.replace(value, HIDDEN_VALUE)))
    }

    /// Masks the free text in a document. Returns whether that has changed it.
    pub fn apply(&self, document: &mut Value) -> bool {
        let mut has_changed = false;
        for item in document.as_array_mut().into_iter().flatten() {
            has_changed |= self.apply(item);
        }
        for (key, value) in document.as_object_mut().into_iter().flatten() {
            let is_command = COMMAND_FIELDS.contains(&key.as_str());
            if is_command || TEXT_FIELDS.contains(&key.as_str()) {
                let before = value.clone();
                self.mask_all(value, is_command);
                has_changed |= *value != before;
            } else if !VARIABLE_FIELDS.contains(&key.as_str()) {
                has_changed |= self.apply(value);
            }
        }
        has_changed
    }

    fn mask_all(&self, value: &mut Value, is_command: bool) {
        match value {
            Value::String(text) => {
                let program =
                    text.trim().split_once(char::is_whitespace).filter(|_| is_command && self.is_of_compose);
                *text = match program {
                    Some((program, _)) => format!("{} {HIDDEN_VALUE}", self.text(program)),
                    None => self.text(text),
                }
            }
            Value::Array(items) => self.mask_list(items, is_command),
            Value::Object(fields) => self.mask_map(fields, is_command),
            _ => {}
        }
    }

    /// An option may have its password in the next argument, which shows if the two are masked together.
    fn mask_list(&self, items: &mut [Value], is_command: bool) {
        let words = Vec::from_iter(items.iter().map_while(|item| item.as_str().map(str::to_owned)));
        for (position, item) in items.iter_mut().enumerate() {
            let follows_option = || {
                let earlier = words[position.saturating_sub(EARLIER_ARGUMENTS)..position].join(" ");
                !mask_text(&format!("{earlier} word")).ends_with("word")
            };
            if (1..words.len()).contains(&position) && (self.is_of_compose || follows_option()) {
                *item = HIDDEN_VALUE.into();
            } else {
                self.mask_all(item, is_command);
            }
        }
    }

    fn hides_label(&self, name: &str, text: &str) -> bool {
        self.is_of_compose
            && text.len() > HARMLESS_BYTES_MAX
            && !OWN_LABELS.iter().any(|own| name.starts_with(own))
    }

    fn mask_map(&self, fields: &mut Map<String, Value>, is_command: bool) {
        // One of Docker's parameters, whose key is no free text.
        if fields.len() == 2 && fields.contains_key("key") && fields.contains_key("value") {
            let is_command =
                fields["key"].as_str().is_some_and(|key| key == "entrypoint" || key == "health-cmd");
            let label = fields["value"]
                .as_str()
                .filter(|_| fields["key"] == "label")
                .and_then(|it| it.split_once('='));
            if let Some((name, _)) = label.filter(|(name, text)| self.hides_label(name, text)) {
                fields["value"] = format!("{name}={HIDDEN_VALUE}").into();
            }
            return self.mask_all(&mut fields["value"], is_command);
        }
        for (key, inner) in
            fields.iter_mut().filter(|(key, _)| !OWN_LABELS.iter().any(|own| key.starts_with(own)))
        {
            // Traefik's keys have the names of routers in the middle.
            let name = key.rsplit('.').next().unwrap_or_default();
            let is_hidden = |text: &str| {
                name == "users" || is_secret_name(name) || !is_command && self.hides_label(key, text)
            };
            if inner.as_str().is_some_and(is_hidden) {
                *inner = HIDDEN_VALUE.into();
            } else {
                self.mask_all(inner, is_command);
            }
        }
    }
}

/// Masks the passwords of an app in a message about one of its tasks, such as the output of a check. Everybody reads the same
/// message, so only what looks like a password goes, and names of hosts or files stay.
pub fn mask_message(message: &mut String, app: &App) {
    if message.is_empty() {
        return;
    }
    // Docker quotes a program that it cannot find, which may be a whole command by mistake.
    let parameters =
        app.container.iter().flat_map(|container| &container.docker).flat_map(|docker| &docker.parameters);
    let entrypoints =
        parameters.filter(|parameter| parameter.key == "entrypoint").map(|parameter| &parameter.value);
    for word in app.args.first().into_iter().chain(entrypoints) {
        if let Some((program, _)) = word.split_once(' ') {
            *message = message.replace(word, &format!("{program} {HIDDEN_VALUE}"));
        }
    }
    for (name, value) in &app.env {
        if let EnvValue::Plain(text) = value
            && text.len() > HARMLESS_BYTES_MAX
            && message.contains(text)
            && (is_secret_name(name) || looks_random(text))
        {
            *message = message.replace(text, HIDDEN_VALUE);
        }
    }
    if message.contains("://") {
        *message = mask_urls(message);
    }
}

fn looks_random(text: &str) -> bool {
    let has = |is_of_kind: fn(&u8) -> bool| text.as_bytes().iter().any(is_of_kind);
    has(u8::is_ascii_digit) && has(u8::is_ascii_alphabetic) && !text.contains(['/', '.', ' '])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn masked(mut document: Value) -> Value {
        TextMask::of(&document).apply(&mut document);
        document
    }

    #[test]
    fn a_password_is_masked_wherever_it_stands_and_the_rest_stays() {
        let document = |word: &str| {
            json!({"env": {"ANY": "hunter22"}, "cmd": format!("serve --port 80 {word} postgres://app:{word}@db"),
                "args": ["redis-cli", "-h", "db", "-a", word, "ping"], "labels": {"HAPROXY_0_AUTH": word, "tier": "web"},
                "healthChecks": [{"protocol": "COMMAND", "command": {"value": format!("check {word}")}}]})
        };
        assert_eq!(masked(document("hunter22")), document(HIDDEN_VALUE));
        assert_eq!(
            masked(json!({"args": ["a", "--requirepass", "b", "c"]}))["args"],
            json!(["a", "--requirepass", HIDDEN_VALUE, "c"])
        );
    }

    #[test]
    fn a_message_loses_passwords_and_keeps_names() {
        let env = json!({"P": "s3cr3t99", "DB_PASSWORD": "horses", "HOST": "postgres"});
        let app = json!({"id": "/a", "args": ["serve --pw any"], "env": env});
        let app = crate::app::create(&app, &crate::validation::features::Features::default()).unwrap();
        let mut message =
            "exec: \"serve --pw any\": postgres refuses s3cr3t99, horses and x://a:b@c".to_owned();
        mask_message(&mut message, &app);
        assert_eq!(
            message,
            "exec: \"serve *\": postgres refuses *, * and x://a:*@c".replace('*', HIDDEN_VALUE)
        );
    }

    #[test]
    fn of_a_compose_service_only_the_programs_are_shown() {
        let service = |word: &str| json!({"labels": {"com.docker.compose.project": "shop"}, "args": ["serve", word], "cmd": format!("serve {word}")});
        assert_eq!(masked(service("any")), service(HIDDEN_VALUE));
    }
}
