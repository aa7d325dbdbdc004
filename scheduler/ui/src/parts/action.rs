//! A change that a page offers: what it does, its fields, and the same as a line for `clusterctl`. The script of the
//! pages sends it to the REST API, so a page can do nothing that a client could not do.

use maud::{Markup, html};
use serde_json::Value;

use crate::context::Viewer;

/// A change, shown as a button that opens a small form.
#[derive(Clone, Debug)]
pub(crate) struct Action {
    /// The words on the button.
    pub label: &'static str,
    /// What will happen, in a sentence.
    pub effect: String,
    pub method: &'static str,
    /// The address in the REST API.
    pub url: String,
    /// The JSON body, to which the fields for the body are added.
    pub body: Option<Value>,
    pub fields: Vec<ActionField>,
    /// The `clusterctl` command that does this, with names of fields in braces.
    pub command: String,
    /// Address of the page that says in `#question` what the person has to confirm before the action is sent, if anything. It is
    /// only asked for then, since to find that takes long.
    pub question_url: Option<String>,
}

/// A field of an action.
#[derive(Clone, Debug)]
pub(crate) struct ActionField {
    pub name: &'static str,
    pub label: String,
    /// The value that the field begins with.
    pub value: String,
    pub target: FieldTarget,
}

/// What a field is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldTarget {
    /// A number in the JSON body.
    Body,
    /// A number in the query.
    Query,
    /// The name of what is removed, which the person has to type. It is not sent.
    Confirmation,
}

impl Action {
    /// Creates an action without a body and without fields.
    pub fn new(
        label: &'static str,
        effect: impl Into<String>,
        method: &'static str,
        url: String,
        command: String,
    ) -> Self {
        Self {
            label,
            effect: effect.into(),
            method,
            url,
            body: None,
            fields: Vec::new(),
            command,
            question_url: None,
        }
    }

    /// Adds a JSON body.
    pub fn with_body(self, body: Value) -> Self {
        Self { body: Some(body), ..self }
    }

    /// Adds a field.
    pub fn with_field(
        mut self,
        target: FieldTarget,
        name: &'static str,
        label: impl Into<String>,
        value: impl ToString,
    ) -> Self {
        self.fields.push(ActionField { name, label: label.into(), value: value.to_string(), target });
        self
    }

    /// Has the person type `name` before the action can be sent.
    pub fn confirmed_by(self, name: &str) -> Self {
        self.with_field(FieldTarget::Confirmation, "confirmation", format!("Type {name} to confirm"), name)
    }

    /// Creates an action that removes what has this name; the person has to type it. `verb` is the beginning of the command.
    /// `has_data` says whether there are persistent volumes: they are deleted too, so the effect and the command name them.
    pub fn removal(
        label: &'static str,
        effect: &str,
        url: String,
        verb: &str,
        name: &str,
        has_data: bool,
    ) -> Self {
        let (data, option) = match has_data {
            true => (" All data in persistent volumes is deleted, too.", " --wipe"),
            false => ("", ""),
        };
        let command = format!("{verb} {name}{option}");
        Self::new(label, format!("{effect}{data}"), "DELETE", url, command).confirmed_by(name)
    }

    /// Returns the button with its form, or the reason why the client may not do it.
    pub fn render(&self, principal: Viewer<'_>) -> Markup {
        if let Some(reason) = principal.refusal(self.method, &self.url) {
            return html! { span.refused title=(reason) { (self.label) " (" (reason) ")" } };
        }
        let is_removal = self.fields.iter().any(|field| field.target == FieldTarget::Confirmation);
        // The query may change while a person types into a field.
        let path = self.url.split('?').next().unwrap_or_default();
        html! {
            details.action data-key={ (self.method) " " (path) " " (self.label) } {
                summary.button.danger[is_removal] { (self.label) }
                form data-method=(self.method) data-url=(self.url) data-command=(self.command)
                    data-body=[self.body.as_ref()] data-question=[self.question_url.as_ref()] {
                    p { (self.effect) }
                    @for field in &self.fields { (field.render()) }
                    p.command { code { (self.command_line()) } }
                    button.danger[is_removal] type="submit" { (self.label) }
                }
            }
        }
    }

    /// Returns the line for `clusterctl` with the first values of the fields.
    fn command_line(&self) -> String {
        let insert = |line: String, field: &ActionField| line.replace(&field.placeholder(), &field.value);
        self.fields.iter().fold(self.command.clone(), insert)
    }
}

impl ActionField {
    fn placeholder(&self) -> String {
        format!("{{{}}}", self.name)
    }

    fn render(&self) -> Markup {
        html! {
            label {
                (self.label)
                @match self.target {
                    FieldTarget::Confirmation => {
                        input type="text" autocomplete="off" spellcheck="false" required data-expected=(self.value);
                    }
                    FieldTarget::Body => {
                        input type="number" min="0" required name=(self.name) value=(self.value) data-in="body";
                    }
                    FieldTarget::Query => {
                        input type="number" min="0" required name=(self.name) value=(self.value) data-in="query";
                    }
                }
            }
        }
    }
}

/// Returns a row of actions.
pub(crate) fn actions<'a>(principal: Viewer<'_>, actions: impl IntoIterator<Item = &'a Action>) -> Markup {
    html! {
        div.actions data-key="actions" { @for action in actions { (action.render(principal)) } }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use views::request::principal::Principal;

    use super::*;

    #[test]
    fn an_action_says_what_it_does_and_how_clusterctl_does_it() {
        let action = Action::new(
            "Scale",
            "Changes the number of instances.",
            "PATCH",
            "/v2/apps/web".to_owned(),
            "clusterctl scale /web {instances}".to_owned(),
        );
        let action =
            action.with_body(json!({"a": "<b>"})).with_field(FieldTarget::Body, "instances", "Number", 3);
        let shown =
            action.render(Viewer { principal: &Principal::local(), refusal: rest::refusal }).into_string();
        for part in [
            "Changes the number of instances.",
            "<code>clusterctl scale /web 3</code>",
            r#"data-body="{&quot;a&quot;:&quot;&lt;b&gt;&quot;}""#,
            r#"name="instances" value="3""#,
        ] {
            assert!(shown.contains(part), "{part} is missing in {shown}");
        }
        let removal = action
            .confirmed_by("/web")
            .render(Viewer { principal: &Principal::local(), refusal: rest::refusal })
            .into_string();
        assert!(removal.contains(r#"data-expected="/web""#));
    }

    /// The script finds it again by its key. It would close the form under the hands of a person who types.
    #[test]
    fn an_action_keeps_its_key_when_its_query_changes() {
        let key = |url: &str| {
            let action = Action::new("Scale", "", "PATCH", url.to_owned(), String::new());
            let html = action
                .render(Viewer { principal: &Principal::local(), refusal: rest::refusal })
                .into_string();
            html.split("data-key=").nth(1).and_then(|rest| rest.split('>').next()).map(str::to_owned)
        };
        assert_eq!(key("/v2/apps/web?stable=true"), key("/v2/apps/web?stable=true&force=true"));
        assert_ne!(key("/v2/apps/web"), key("/v2/apps/other"));
    }
}
