//! A change that a page offers: what it does, its fields, and the same as a line for `clusterctl`. The script of the
//! pages sends it to the REST API, so a page can do nothing that a client could not do.

use maud::{Markup, html};
use serde_json::{Value, json};
use state::State;

use crate::context::Viewer;

/// A change, shown as a button that opens a small form.
#[derive(Clone, Debug)]
pub(crate) struct Action {
    /// The words on the button.
    pub label: String,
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
    /// Whether it is the main action of its page.
    pub is_main: bool,
    /// Requests that have to succeed first, in this order.
    pub before: Vec<EarlierRequest>,
    /// Whether it is sent even though its project is protected.
    pub overrides_protection: bool,
}

/// A `POST` that prepares an action.
#[derive(Clone, Debug)]
pub(crate) struct EarlierRequest {
    pub url: String,
    /// The address of a volume whose transfer the request begins. The next request waits for its end.
    pub transfer_url: Option<String>,
}

/// A field of an action.
#[derive(Clone, Debug)]
pub(crate) struct ActionField {
    /// With dots it names a field within an object of the body.
    pub name: &'static str,
    pub label: String,
    /// The value that the field begins with.
    pub value: String,
    pub target: FieldTarget,
    pub input: FieldInput,
    /// The option of `clusterctl` for a field that may stay empty. Such a field is then not sent, or as `null` if it had a value.
    pub option: Option<&'static str>,
}

/// What a field is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldTarget {
    /// A number or a line in the JSON body.
    Body,
    /// A parameter of the query.
    Query,
    /// The end of the address.
    Path,
    /// The whole body, as it is typed.
    Text,
    /// The name of what is removed, which the person has to type. It is not sent.
    Confirmation,
}

/// What a person can put into a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldInput {
    Count,
    /// A number that may have a fraction.
    Amount,
    /// A line, with an example.
    Line(&'static str),
    Lines,
    /// A line that is masked, and emptied when the form is sent.
    Password(&'static str),
    /// One of these values, each with its text.
    Choice(&'static [(&'static str, &'static str)]),
}

impl Action {
    /// Creates an action without a body and without fields.
    pub fn new(
        label: &str,
        effect: impl Into<String>,
        method: &'static str,
        url: String,
        command: String,
    ) -> Self {
        Self {
            label: label.to_owned(),
            effect: effect.into(),
            method,
            url,
            body: None,
            fields: Vec::new(),
            command,
            question_url: None,
            is_main: false,
            before: Vec::new(),
            overrides_protection: false,
        }
    }

    /// Adds a JSON body.
    pub(crate) fn with_body(self, body: Value) -> Self {
        Self { body: Some(body), ..self }
    }

    /// Makes it the main action of its page.
    pub fn main(self) -> Self {
        Self { is_main: true, ..self }
    }

    /// Adds a field for a whole number.
    pub fn with_field(
        self,
        target: FieldTarget,
        name: &'static str,
        label: impl Into<String>,
        value: impl ToString,
    ) -> Self {
        self.with(ActionField::new(target, FieldInput::Count, name, label).with_value(value))
    }

    /// Adds any field.
    pub fn with(mut self, field: ActionField) -> Self {
        self.fields.push(field);
        self
    }

    /// Lets the action replace data at `path` although that is protected, and says so.
    pub(crate) fn overriding_protection(self, state: &State, path: &str) -> Self {
        let Some(group) = state.protected_group(path) else { return self };
        Self {
            effect: format!("{} This overrides the protection of {group}.", self.effect),
            command: format!("{} --override-protection", self.command),
            overrides_protection: true,
            ..self
        }
    }

    /// Has the person type `name` before the action can be sent.
    pub(crate) fn confirmed_by(self, name: &str) -> Self {
        self.with_field(FieldTarget::Confirmation, "confirmation", format!("Type {name} to confirm"), name)
    }

    /// Creates an action that removes what has this name; the person has to type it. `verb` is the beginning of the command.
    /// `volumes` names the persistent volumes that are deleted too, if there are any.
    pub fn removal(
        label: &'static str,
        effect: &str,
        url: String,
        verb: &str,
        name: &str,
        volumes: Option<String>,
    ) -> Self {
        let has_data = volumes.is_some();
        let (data, option) = match volumes {
            Some(names) => (format!(" All data in persistent volumes is deleted, too: {names}."), " --wipe"),
            None => (String::new(), ""),
        };
        let command = format!("{verb} {name}{option}");
        let separator = if url.contains('?') { '&' } else { '?' };
        let url = if has_data { format!("{url}{separator}wipe=true") } else { url };
        Self::new(label, format!("{effect}{data}"), "DELETE", url, command).confirmed_by(name)
    }

    /// Returns the button with its form, or with the reason why the client may not do it.
    pub fn render(&self, principal: Viewer<'_>) -> Markup {
        let refusal_before = self.before.iter().find_map(|request| principal.refusal("POST", &request.url));
        let refusal = refusal_before.or_else(|| principal.refusal(self.method, &self.url));
        let before = self.before.iter().map(|it| json!({"url": it.url, "transferUrl": it.transfer_url}));
        let before = if self.before.is_empty() { None } else { Some(Value::from_iter(before)) };
        let is_removal = self.fields.iter().any(|field| field.target == FieldTarget::Confirmation);
        // The query may change while a person types into a field.
        let path = self.url.split('?').next().unwrap_or_default();
        html! {
            details.action data-key={ (self.method) " " (path) " " (self.label) } {
                @if let Some(reason) = refusal {
                    summary.button.refused { (self.label) }
                    p.sheet { "Permission denied: " (reason) "." }
                } @else {
                    summary.button.danger[is_removal && !self.is_main].primary[self.is_main] { (self.label) }
                    form.sheet data-method=(self.method) data-url=(self.url) data-command=(self.command)
                        data-body=[self.body.as_ref()] data-question=[self.question_url.as_ref()]
                        data-before=[before] data-override[self.overrides_protection] {
                        p { (self.effect) }
                        @if !self.fields.is_empty() { div.fields { @for field in &self.fields { (field.render()) } } }
                        p.command { code { (self.command_line()) } }
                        button.primary.danger[is_removal] type="submit" { (self.label) }
                    }
                }
            }
        }
    }

    /// Returns the line for `clusterctl` with the first values of the fields. `showCommand` in ui.js has the same rule.
    fn command_line(&self) -> String {
        self.fields.iter().fold(self.command.clone(), |line, ActionField { name, value, option, .. }| match (
            option,
            value.as_str(),
        ) {
            (Some(_), "") | (Some(""), _) => line,
            (Some(option), value) => format!("{line} {option} {value}"),
            (None, "") => line.replace(&format!("{{{name}}}"), &name.to_uppercase()),
            (None, value) => line.replace(&format!("{{{name}}}"), value),
        })
    }
}

/// What may be typed as the end of an address. Browsers resolve segments of dots, which would lead to another route, and a
/// slash at the end would leave only the group.
const PATH_PATTERN: &str = r"(?!(.*\/)?\.+(\/|$))[\w.\/\-]*[\w.\-]";

impl ActionField {
    /// Creates an empty field that has to be filled.
    pub fn new(target: FieldTarget, input: FieldInput, name: &'static str, label: impl Into<String>) -> Self {
        Self { name, label: label.into(), value: String::new(), target, input, option: None }
    }

    /// Sets the value that it begins with.
    pub fn with_value(self, value: impl ToString) -> Self {
        Self { value: value.to_string(), ..self }
    }

    /// Lets it stay empty. `option` is its name on the command line, or empty if it must not appear there.
    pub fn optional(self, option: &'static str) -> Self {
        Self { option: Some(option), ..self }
    }

    fn render(&self) -> Markup {
        let Self { name, label, value, option, .. } = self;
        let place = match self.target {
            FieldTarget::Body => "body",
            FieldTarget::Query => "query",
            FieldTarget::Path => "path",
            FieldTarget::Text => "text",
            FieldTarget::Confirmation => {
                return html! {
                    label { (label) input type="text" autocomplete="off" spellcheck="false" required data-expected=(value); }
                };
            }
        };
        let is_required = option.is_none();
        let is_number = matches!(self.input, FieldInput::Count | FieldInput::Amount);
        html! {
            label.half[is_number && !is_required] {
                (label)
                @match self.input {
                    FieldInput::Count | FieldInput::Amount => {
                        input type="number" min="0" step=[(self.input == FieldInput::Amount).then_some("any")]
                            required[is_required] name=(name) value=(value) data-in=(place) data-option=[option];
                    }
                    FieldInput::Line(example) => {
                        input type="text" autocomplete="off" autocapitalize="off" spellcheck="false" placeholder=(example)
                            pattern=[(self.target == FieldTarget::Path).then_some(PATH_PATTERN)]
                            title=[(self.target == FieldTarget::Path).then_some("Letters, digits and the characters -_./")]
                            required[is_required] name=(name) value=(value) data-in=(place) data-option=[option];
                    }
                    FieldInput::Password(example) => {
                        input type="password" autocomplete="new-password" placeholder=(example) required[is_required] name=(name)
                            data-in=(place) data-option=[option];
                    }
                    FieldInput::Lines => {
                        textarea rows="3" autocomplete="off" autocapitalize="off" spellcheck="false" required name=(name)
                            data-in=(place) {}
                    }
                    FieldInput::Choice(choices) => {
                        select name=(name) data-in=(place) data-option=[option] {
                            @for (choice, text) in choices { option value=(choice) selected[choice == value] { (text) } }
                        }
                    }
                }
            }
        }
    }
}

/// Returns a button that opens a list of actions.
pub(crate) fn menu<'a>(principal: Viewer<'_>, actions: impl IntoIterator<Item = &'a Action>) -> Markup {
    html! {
        details.menu data-key="menu" {
            summary.button { "More" }
            div { @for action in actions { (action.render(principal)) } }
        }
    }
}

/// Returns the buttons of actions.
pub(crate) fn buttons<'a>(principal: Viewer<'_>, actions: impl IntoIterator<Item = &'a Action>) -> Markup {
    html! { @for action in actions { (action.render(principal)) } }
}

/// Returns a row of actions.
pub(crate) fn actions<'a>(principal: Viewer<'_>, actions: impl IntoIterator<Item = &'a Action>) -> Markup {
    html! {
        div.actions data-key="actions" { (buttons(principal, actions)) }
    }
}

#[cfg(test)]
mod tests {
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
