//! Finds the parts of a document that may name files or an image: apps, the `run` and the roles of jobs, and containers.

use base::ids::{GroupId, JobId};
use serde_json::Value;
use spec::app::group::is_group;

/// One such object.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DocumentPart {
    /// The path of its app or job.
    pub owner: GroupId,
    /// Its JSON pointer in the document.
    pub pointer: String,
}

impl DocumentPart {
    /// Returns the name of its image.
    pub fn image<'d>(&self, document: &'d Value) -> Option<&'d str> {
        let places = ["/container/docker/image", "/docker/image", "/ucr/image/id", "/image/id"];
        let part = document.pointer(&self.pointer)?;
        places.into_iter().find_map(|place| part.pointer(place)?.as_str())
    }
}

/// Returns the parts of an app, a pod, a job, a group, or a list of them. The masters report what is malformed.
pub(super) fn parts_of(document: &Value) -> Vec<DocumentPart> {
    let mut found = Vec::new();
    add_definition(document, "", &GroupId::root(), &mut found);
    found
}

fn add_definition(definition: &Value, pointer: &str, base: &GroupId, found: &mut Vec<DocumentPart>) {
    let id = definition["id"].as_str().unwrap_or_default();
    let path = |id: &str| base.join(id).unwrap_or_else(|_| base.clone());
    if let Value::Array(list) = definition {
        for (n, element) in list.iter().enumerate() {
            add_definition(element, &format!("{pointer}/{n}"), base, found);
        }
    } else if definition["run"].is_object() {
        let owner = path(&JobId::parse(id).map(|job| job.path()).unwrap_or_default());
        add_part(&definition["run"], format!("{pointer}/run"), &owner, found);
        add_lists(definition, pointer, &["roles"], &owner, found);
    } else if is_group(definition) {
        for key in ["apps", "pods", "groups"] {
            add_definition(&definition[key], &format!("{pointer}/{key}"), &path(id), found);
        }
    } else if definition.is_object() {
        add_part(definition, pointer.to_owned(), &path(id), found);
    }
}

fn add_part(part: &Value, pointer: String, owner: &GroupId, found: &mut Vec<DocumentPart>) {
    add_lists(part, &pointer, &["initContainers", "containers", "sidecars"], owner, found);
    found.push(DocumentPart { owner: owner.clone(), pointer });
}

fn add_lists(object: &Value, pointer: &str, keys: &[&str], owner: &GroupId, found: &mut Vec<DocumentPart>) {
    for key in keys {
        for (n, part) in object[*key].as_array().into_iter().flatten().enumerate() {
            add_part(part, format!("{pointer}/{key}/{n}"), owner, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn images_are_found_in_apps_pods_and_jobs_with_the_paths_of_these() {
        let app = json!({"id": "web", "container": {"docker": {"image": "a"}}});
        let pod = json!({"id": "/shop/pod", "containers": [{"image": {"id": "b"}}]});
        let role = json!({"ucr": {"image": {"id": "d"}}, "sidecars": [{"image": {"id": "e"}}]});
        let job = json!({"id": "ml.train", "run": {"docker": {"image": "c"}}, "roles": [role]});
        let document = json!([{"id": "/shop", "groups": [{"id": "eu", "apps": [app]}]}, pod, job, 5]);
        let named = |part: &DocumentPart| Some(format!("{} {}", part.owner, part.image(&document)?));
        let found: Vec<String> = parts_of(&document).iter().filter_map(named).collect();
        assert_eq!(found, ["/shop/eu/web a", "/shop/pod b", "/ml/train c", "/ml/train e", "/ml/train d"]);
    }
}
