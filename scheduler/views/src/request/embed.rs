//! The parameters that select what a response shows.

use spec::app::App;

use super::query_params::QueryParams;

/// The fields that a response or an event stream shows. Marathon's clients fail on keys that they do not
/// know, so fields that Marathon does not have are shown only with `extensions=true`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldSet {
    /// The fields that Marathon has.
    #[default]
    Marathon,
    /// All fields.
    Extended,
    /// As `Marathon`, for clients that must not see the values of variables.
    MarathonWithoutValues,
    /// As `Extended`, for the same clients.
    ExtendedWithoutValues,
}

impl FieldSet {
    /// Returns the set that a request asks for.
    pub fn of(query: &QueryParams) -> Self {
        match (query.flag("extensions", false), query.hides_values) {
            (false, false) => Self::Marathon,
            (true, false) => Self::Extended,
            (false, true) => Self::MarathonWithoutValues,
            (true, true) => Self::ExtendedWithoutValues,
        }
    }

    /// Whether fields are shown that Marathon does not have.
    pub fn is_extended(self) -> bool {
        matches!(self, Self::Extended | Self::ExtendedWithoutValues)
    }

    /// Whether a definition is among the apps. Marathon has routes and keys of their own for pods.
    pub fn counts_as_app(self, app: &App) -> bool {
        self.is_extended() || !app.is_pod()
    }

    /// Whether the values of variables are left out.
    pub fn hides_values(self) -> bool {
        matches!(self, Self::MarathonWithoutValues | Self::ExtendedWithoutValues)
    }

    /// Returns the same fields without the values of variables.
    #[must_use]
    pub fn without_values(self) -> Self {
        if self.is_extended() { Self::ExtendedWithoutValues } else { Self::MarathonWithoutValues }
    }

    /// Returns the value of a field that Marathon does not have; `None` if it is not shown.
    pub fn extension<T>(self, value: impl FnOnce() -> T) -> Option<T> {
        self.is_extended().then(value)
    }
}

/// Parts of an `AppInfo` that are optional in addition to the definition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct AppEmbed {
    pub tasks: bool,
    pub counts: bool,
    pub deployments: bool,
    pub readiness: bool,
    pub last_task_failure: bool,
    pub task_stats: bool,
    pub fields: FieldSet,
}

impl AppEmbed {
    /// Parts that a list of apps always has.
    pub const LIST: Self = Self { counts: true, deployments: true, ..Self::NONE };
    /// Parts that a single app, and each app of a `/*` list, always has.
    pub const SINGLE: Self = Self { tasks: true, last_task_failure: true, ..Self::LIST };
    /// No parts: the default of apps inside groups.
    pub const NONE: Self = Self {
        tasks: false,
        counts: false,
        deployments: false,
        readiness: false,
        last_task_failure: false,
        task_stats: false,
        fields: FieldSet::Marathon,
    };

    /// Returns `self` with the parts and fields that the query asks for. Unknown values are ignored; the
    /// prefixes `apps.`, `app.` and `group.apps.` are optional.
    pub fn with(self, query: &QueryParams) -> Self {
        let asked = Self { fields: FieldSet::of(query), ..self };
        query.get_all("embed").fold(asked, |embed, value| embed.with_value(strip_prefix(value)))
    }

    fn with_value(mut self, value: &str) -> Self {
        match value {
            // Marathon adds the deployments to the tasks, and clients rely on it.
            "tasks" => (self.tasks, self.deployments) = (true, true),
            "counts" => self.counts = true,
            "deployments" => self.deployments = true,
            "readiness" => self.readiness = true,
            "lastTaskFailure" => self.last_task_failure = true,
            "taskStats" => self.task_stats = true,
            "failures" => {
                (self.last_task_failure, self.tasks, self.deployments) = (true, true, true);
            }
            _ => {}
        }
        self
    }
}

fn strip_prefix(value: &str) -> &str {
    ["group.apps.", "apps.", "app."].iter().find_map(|prefix| value.strip_prefix(prefix)).unwrap_or(value)
}

/// The parts of a job that are optional.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct JobEmbed {
    pub active_runs: bool,
    pub history: bool,
    pub history_summary: bool,
    /// Whether a job without active runs has an empty list of them. In lists of jobs it has none, and clients
    /// rely on that.
    pub is_single: bool,
    pub fields: FieldSet,
}

impl JobEmbed {
    /// Returns no parts.
    pub fn none(fields: FieldSet) -> Self {
        Self { fields, ..Self::default() }
    }

    /// Returns the parts that the query asks for: `embed` may repeat, and have several names with commas.
    pub fn of(query: &QueryParams, is_single: bool) -> Result<Self, &'static str> {
        let mut embed = Self { is_single, ..Self::none(FieldSet::of(query)) };
        for name in query.get_all("embed").flat_map(|names| names.split(',')) {
            match name.trim() {
                "activeRuns" => embed.active_runs = true,
                "history" => embed.history = true,
                "historySummary" => embed.history_summary = true,
                // Every job has them.
                "schedules" | "" => {}
                _ => {
                    let message = "Unknown embed options. Valid options are: activeRuns, schedules, history, \
                                   historySummary";
                    return Err(message);
                }
            }
        }
        Ok(embed)
    }
}

/// Parts of a `GroupInfo`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct GroupEmbed {
    pub groups: bool,
    pub apps: bool,
    pub pods: bool,
    pub app_embed: AppEmbed,
}

impl GroupEmbed {
    /// Parses the query: without `embed` a group has all its parts, otherwise only those that are named.
    pub fn of(query: &QueryParams) -> Self {
        let embeds = |name: &str| query.get_all("embed").any(|value| value == name);
        let has_embed = query.get("embed").is_some();
        Self {
            groups: !has_embed || embeds("group.groups"),
            apps: !has_embed || embeds("group.apps"),
            pods: !has_embed || embeds("group.pods"),
            app_embed: AppEmbed::NONE.with(query),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_rule_5_embeds_repeat_and_prefixes_do_not_matter() {
        for text in ["embed=apps.tasks&embed=apps.counts", "embed=app.tasks&embed=counts&embed=nonsense"] {
            let embed = AppEmbed::NONE.with(&QueryParams::parse(text));
            let expected = AppEmbed { tasks: true, counts: true, deployments: true, ..AppEmbed::NONE };
            assert_eq!(embed, expected, "{text}");
        }
        assert_eq!(AppEmbed::LIST.with(&QueryParams::default()), AppEmbed::LIST);
    }

    #[test]
    fn a_group_shows_apps_and_groups_by_default() {
        let all = GroupEmbed::of(&QueryParams::default());
        assert!(all.groups && all.apps && all.app_embed == AppEmbed::NONE);
        let some = GroupEmbed::of(&QueryParams::parse("embed=group.apps&embed=group.apps.counts"));
        assert!(!some.groups && some.apps && some.app_embed.counts);
    }
}
