//! Documents as people write them: without the fields that have their default. The masters keep whole definitions, which have
//! many fields that their author has never named.

use serde_json::Value;

/// Number of bytes that are read to shorten one document, over and over again. It takes some ten milliseconds. What was not
/// looked at by then stays in the document.
const READ_BYTES_MAX: usize = 2 << 20;
/// Objects whose fields the author has chosen. None of them has a default.
const FREE_OBJECTS: [&str; 3] = ["env", "environment", "labels"];

/// Returns a document without the fields that change nothing. `read` returns what a document defines; `None` if it is not
/// valid. Such a document stays as it is.
pub(crate) fn shortened<T: PartialEq>(document: Value, read: impl Fn(&Value) -> Option<T>) -> Value {
    let Some(defined) = read(&document) else { return document };
    let tries_left = READ_BYTES_MAX / document.to_string().len().max(1);
    let means_the_same = |shorter: &Value| read(shorter).as_ref() == Some(&defined);
    let mut shortener = Shortener { document, tries_left, means_the_same };
    shortener.shorten("");
    shortener.document
}

struct Shortener<F> {
    document: Value,
    tries_left: usize,
    means_the_same: F,
}

impl<F: Fn(&Value) -> bool> Shortener<F> {
    /// Removes fields from the value at this JSON pointer, and from all in it.
    fn shorten(&mut self, pointer: &str) {
        let names: Vec<String> = match self.document.pointer(pointer) {
            Some(Value::Object(fields)) => fields.keys().cloned().collect(),
            Some(Value::Array(items)) => (0..items.len()).map(|index| index.to_string()).collect(),
            _ => return,
        };
        for name in names {
            if !self.remove_default(pointer, &name) && !FREE_OBJECTS.contains(&name.as_str()) {
                // Characters that mean something in a pointer.
                let name = name.replace('~', "~0").replace('/', "~1");
                self.shorten(&format!("{pointer}/{name}"));
            }
        }
    }

    /// Removes a field if the document means the same without it. Returns whether it did. Items of lists stay.
    fn remove_default(&mut self, pointer: &str, name: &str) -> bool {
        let Some(fewer) = self.tries_left.checked_sub(1) else { return false };
        self.tries_left = fewer;
        let whole = self.document.clone();
        let fields = self.document.pointer_mut(pointer).and_then(Value::as_object_mut);
        let is_removed = fields.is_some_and(|fields| fields.shift_remove(name).is_some());
        if is_removed && (self.means_the_same)(&self.document) {
            return true;
        }
        self.document = whole;
        false
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spec::validation::features::Features;

    use super::*;

    #[test]
    fn fields_with_their_default_are_left_out() {
        let written = json!({
            "id": "/web", "cmd": "serve", "cpus": 0.5, "mem": 64, "labels": {"a/b": ""},
            "healthChecks": [{"protocol": "HTTP", "path": "/up", "portIndex": 0, "intervalSeconds": 5}],
        });
        let read = |document: &Value| spec::app::create(document, &Features::default()).ok();
        let whole = serde_json::to_value(read(&written).unwrap()).unwrap();
        let short = shortened(whole.clone(), read);
        assert_eq!(read(&short), read(&whole));
        for path in ["/backoffFactor", "/upgradeStrategy", "/healthChecks/0/gracePeriodSeconds"] {
            assert!(whole.pointer(path).is_some() && short.pointer(path).is_none(), "{path}: {short}");
        }
        for path in
            ["/cmd", "/mem", "/labels/a~1b", "/healthChecks/0/path", "/healthChecks/0/intervalSeconds"]
        {
            assert_eq!(short.pointer(path), written.pointer(path), "{path}: {short}");
        }
    }

    #[test]
    fn a_document_that_is_not_valid_or_large_stays() {
        let document = json!({"id": "/web", "disk": 0});
        assert_eq!(shortened(document.clone(), |_| None::<()>), document);
        let large = json!({"env": "x".repeat(READ_BYTES_MAX), "disk": 0});
        assert_eq!(shortened(large.clone(), |_| Some(())), large);
    }
}
