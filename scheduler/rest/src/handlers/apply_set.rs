//! Gantry's own `PUT /v1/apply`: makes the apps and groups of an array what the documents say, with one deployment, for
//! `clusterctl apply`. Nothing else is removed, except with `prune=true` what an earlier request of the same `name` has
//! made and this one does not contain.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use base::ids::GroupId;
use bytes::Bytes;
use serde_json::Value;
use spec::app::group::{
    self, EnforcedRoles, GroupDefinition, GroupDocument, GroupTree, GroupUpdate, Unnamed,
};
use spec::app::pattern::PatternSet;
use spec::app::{self, DocumentContext};
use spec::limits::{APPS_PER_CHANGE_MAX, ID_BYTES_MAX};
use spec::validation::violation::{Violation, Violations};
use state::{GroupRequest, PutApp, State};
use views::documents::warnings::WARNINGS_MAX;
use views::lookup::StateContext;
use views::request::embed::FieldSet;

use crate::context::ApiContext;
use crate::handlers::changes::{self, AppChanges};
use crate::limits::APPLY_NAME_BYTES_MAX;
use crate::requests::request::{ApiRequest, JsonDocument};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// The query of a request that applies a set of definitions.
#[derive(Clone, Copy)]
pub(crate) struct ApplySet<'r> {
    name: &'r str,
    pub prunes: bool,
    /// Whether unknown fields are rejected.
    pub is_strict: bool,
}

impl<'r> ApplySet<'r> {
    pub fn of(request: &'r ApiRequest) -> ApiResult<Self> {
        let name = request.query.get("name").filter(|name| !name.is_empty());
        let name =
            name.ok_or_else(|| ApiError::unprocessable("name= is missing: it says what belongs together"))?;
        if name.len() > APPLY_NAME_BYTES_MAX {
            return Err(ApiError::unprocessable(format!("name= may have {APPLY_NAME_BYTES_MAX} bytes")));
        }
        Ok(Self {
            name,
            prunes: request.query.flag("prune", false),
            is_strict: request.query.flag("strict", false),
        })
    }

    /// Returns the fields that are ignored or misleading. A strict request may have no unknown ones.
    pub fn check_fields(self, documents: &[Value]) -> ApiResult<Vec<Violation>> {
        let fields = |find: fn(&Value) -> Vec<Violation>| -> Vec<Violation> {
            documents.iter().flat_map(find).take(WARNINGS_MAX).collect()
        };
        Violations::check(if self.is_strict { fields(unknown_fields) } else { Vec::new() })?;
        Ok(fields(warned_fields))
    }

    pub(crate) fn of_documents(
        self,
        context: StateContext<'_>,
        documents: &[Value],
    ) -> ApiResult<AppChanges> {
        let mut all = GroupTree::default();
        for tree in read_each(documents, context, 1)? {
            let GroupTree { groups, apps } = tree?;
            all.groups.extend(groups);
            all.apps.extend(apps);
        }
        self.changes(context.state, all)
    }

    /// Returns the changes that give a state the groups and apps of all documents.
    pub fn changes(self, state: &State, tree: GroupTree) -> ApiResult<AppChanges> {
        let put = tree.apps.into_iter().map(|app| PutApp::replacing_current(state, app)).collect();
        let request = GroupRequest::Apply {
            name: self.name.to_owned(),
            prune: self.prunes,
            groups: merge(tree.groups)?,
        };
        Ok(AppChanges { put, groups: Some((GroupId::root(), request)), ..AppChanges::default() })
    }
}

/// `PUT /v1/apply?name=...`. With `dryRun=true` it only says what would happen. With `strict=true` unknown fields are
/// refused.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let (set, force) = (ApplySet::of(request)?, request.query.flag("force", false));
    let JsonDocument { json, is_large } = JsonDocument::parse(request, body)?;
    let documents = json.as_array().ok_or_else(|| ApiError::malformed("/", "error.expected.jsarray"))?;
    let warned = set.check_fields(documents)?;
    let changes =
        |state: &State| set.of_documents(api.state_context(state).with_query(&request.query), documents);
    let response = if request.query.flag("dryRun", false) {
        let respond = |tried, removal| response::dry_run(tried, removal, FieldSet::Extended);
        changes::plan(api, force, changes, respond)?
    } else {
        let compute = |state: &State| Ok((changes(state)?, ()));
        let (accepted, ()) = changes::deploy_validated(api, force, is_large, compute).await?;
        response::deployment(StatusCode::OK, accepted)
    };
    Ok(response::with_warned_fields(response, &warned))
}

/// Returns the fields that are ignored.
pub(crate) fn unknown_fields(document: &Value) -> Vec<Violation> {
    let find = if group::is_group(document) { group::unknown_fields } else { app::unknown_fields };
    find(document).into_iter().map(|violation| inside(document, violation)).collect()
}

/// Returns the fields that are ignored, or do something else than they seem to.
fn warned_fields(document: &Value) -> Vec<Violation> {
    let misleading = match group::is_group(document) {
        true => group::misleading_fields(document),
        false => app::misleading_fields(document, || None),
    };
    let misleading = misleading.into_iter().map(|violation| inside(document, violation));
    unknown_fields(document).into_iter().chain(misleading).collect()
}

/// Puts the id of a document before the path of a violation in it.
pub(crate) fn inside(document: &Value, violation: Violation) -> Violation {
    let id = document.get("id").and_then(Value::as_str).unwrap_or("?").trim_matches('/');
    // The document may be invalid: an id of 1 MB would be copied for each of its errors.
    let id = &id[..id.floor_char_boundary(ID_BYTES_MAX)];
    Violation::new(format!("/{id}{}", violation.path), violation.message)
}

/// Returns the groups and apps of each document, or its violations. Stops after `invalid_max` invalid ones.
pub(crate) fn read_each(
    documents: &[Value],
    context: StateContext<'_>,
    invalid_max: usize,
) -> ApiResult<Vec<Result<GroupTree, Violations>>> {
    let context = &EnforcedRoles::of_all(documents, &context);
    let (mut trees, mut patterns) = (Vec::new(), PatternSet::default());
    let (mut count, mut invalid) = (0, 0);
    for document in documents {
        let with_id = |mut violations: Violations| {
            violations.list = violations.list.into_iter().map(|one| inside(document, one)).collect();
            violations
        };
        let found = if group::is_group(document) {
            read_group(document, context)
        } else {
            app::create(document, context).map(|app| GroupTree { groups: Vec::new(), apps: vec![app] })
        };
        match &found {
            Ok(GroupTree { groups, apps }) => {
                apps.iter().for_each(|app| patterns.add(app));
                count += groups.len() + apps.len();
            }
            Err(_) => invalid += 1,
        }
        trees.push(found.map_err(with_id));
        if invalid == invalid_max {
            break;
        }
        patterns.check_size().map_err(ApiError::unprocessable)?;
        if count > APPS_PER_CHANGE_MAX {
            // Parts under one name would remove each other with `--prune`.
            let message = "apps and groups can be changed by one request: apply parts of the folder, each with \
                           a `--name` of its own";
            return Err(ApiError::unprocessable(format!("at most {APPS_PER_CHANGE_MAX} {message}")));
        }
    }
    Ok(trees)
}

/// Joins what several documents say of one group. They may not contradict each other, since the order of the files would
/// decide.
fn merge(groups: Vec<GroupDefinition>) -> Result<Vec<GroupDefinition>, Violations> {
    let (mut merged, mut found) = (BTreeMap::<GroupId, GroupDefinition>::new(), Vec::new());
    for group in groups {
        let Some(known) = merged.get_mut(&group.id) else {
            merged.insert(group.id.clone(), group);
            continue;
        };
        for (field, is_same) in [
            ("dependencies", join(&mut known.dependencies, group.dependencies)),
            ("enforceRole", join(&mut known.enforce_role, group.enforce_role)),
        ] {
            if !is_same {
                let message = "another document of this group has another value";
                found.push(Violation::new(format!("{}/{field}", group.id), message));
            }
        }
    }
    Violations::check(found)?;
    Ok(merged.into_values().collect())
}

/// Sets what only one of two documents says. Returns whether they agree.
fn join<T: PartialEq>(known: &mut Option<T>, other: Option<T>) -> bool {
    let is_same = known.is_none() || other.is_none() || *known == other;
    *known = known.take().or(other);
    is_same
}

fn read_group(document: &Value, context: &dyn DocumentContext) -> Result<GroupTree, Violations> {
    let group = GroupDocument::parse(document)?;
    let target = group.target(&GroupId::root())?;
    match group.resolve(&target, Unnamed::Kept, context)? {
        GroupUpdate::Define(tree) => Ok(tree),
        GroupUpdate::Scale(_) | GroupUpdate::RollBack(_) => {
            let message = "is a request and no definition: send it to /v2/groups";
            Err(Violations::invalid(vec![Violation::new("/", message)]))
        }
    }
}
