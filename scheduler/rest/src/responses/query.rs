//! Parses the label selector of `GET /v2/apps?label=` (marathon.md section 1.1).
//!
//! The label selector has this grammar:
//!
//! ```text
//! query    := [selector ("," selector)*]
//! selector := term ("in" | "notin") "(" [term ("," term)*] ")" | term ("==" | "!=") term | term
//! term     := ("\" any | [-A-Za-z0-9_.])+
//! ```

use std::collections::BTreeMap;

/// A list of requirements on labels, all of which must be met.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelSelector(Vec<LabelRequirement>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct LabelRequirement {
    label: String,
    test: LabelTest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LabelTest {
    Exists,
    In(Vec<String>),
    NotIn(Vec<String>),
}

impl LabelSelector {
    /// Parses a selector. The error says what was expected, and at which character.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut reader = SelectorParser { rest: text, length: text.len() };
        let mut requirements = Vec::new();
        if !reader.at_end() {
            requirements.push(reader.requirement()?);
            while reader.take(",") {
                requirements.push(reader.requirement()?);
            }
        }
        if reader.at_end() { Ok(Self(requirements)) } else { Err(reader.expected("`,' or end of source")) }
    }

    /// Returns whether the labels meet all requirements. Each form, even `!=` and `notin`, requires the label
    /// to exist.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|requirement| {
            labels.get(&requirement.label).is_some_and(|value| match &requirement.test {
                LabelTest::Exists => true,
                LabelTest::In(values) => values.contains(value),
                LabelTest::NotIn(values) => !values.contains(value),
            })
        })
    }
}

struct SelectorParser<'a> {
    rest: &'a str,
    length: usize,
}

impl SelectorParser<'_> {
    fn requirement(&mut self) -> Result<LabelRequirement, String> {
        let label = self.term()?;
        if self.take("==") {
            return Ok(LabelRequirement { label, test: LabelTest::In(vec![self.term()?]) });
        }
        if self.take("!=") {
            return Ok(LabelRequirement { label, test: LabelTest::NotIn(vec![self.term()?]) });
        }
        if self.take("notin") {
            return Ok(LabelRequirement { label, test: LabelTest::NotIn(self.set()?) });
        }
        if self.take("in") {
            return Ok(LabelRequirement { label, test: LabelTest::In(self.set()?) });
        }
        Ok(LabelRequirement { label, test: LabelTest::Exists })
    }

    fn set(&mut self) -> Result<Vec<String>, String> {
        let mut values = Vec::new();
        if !self.take("(") {
            return Err(self.expected("`('"));
        }
        if self.take(")") {
            return Ok(values);
        }
        values.push(self.term()?);
        while self.take(",") {
            values.push(self.term()?);
        }
        if self.take(")") { Ok(values) } else { Err(self.expected("`)'")) }
    }

    fn term(&mut self) -> Result<String, String> {
        self.skip_space();
        let mut term = String::new();
        let mut chars = self.rest.chars();
        loop {
            let before = chars.as_str();
            match chars.next() {
                Some('\\') => term.push(chars.next().ok_or_else(|| self.expected("a character after `\\'"))?),
                Some(c) if c.is_ascii_alphanumeric() || "-_.".contains(c) => term.push(c),
                _ => {
                    self.rest = before;
                    break;
                }
            }
        }
        if term.is_empty() { Err(self.expected("a label or value")) } else { Ok(term) }
    }

    fn take(&mut self, token: &str) -> bool {
        self.skip_space();
        match self.rest.strip_prefix(token) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn at_end(&mut self) -> bool {
        self.skip_space();
        self.rest.is_empty()
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn expected(&self, what: &str) -> String {
        format!("{what} expected at character {}", self.length - self.rest.len() + 1)
    }
}

#[cfg(test)]
mod selector_tests {
    use super::*;

    fn matches(selector: &str, labels: &[(&str, &str)]) -> bool {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        LabelSelector::parse(selector).unwrap().matches(&labels)
    }

    #[test]
    fn every_form_of_label_selector_is_matched() {
        let web = [("tier", "web"), ("env", "prod")];
        for (selector, expected) in [
            ("", true),
            ("tier", true),
            ("tier==web", true),
            ("tier == db", false),
            ("tier!=db", true),
            ("tier!=web", false),
            ("tier in (web, db)", true),
            ("tier in ()", false),
            ("tier notin (db)", true),
            ("tier notin (web,db)", false),
            ("tier==web,env==prod", true),
            ("tier==web,env==dev", false),
            ("inner", false),
            (r"ti\er==w\eb", true),
        ] {
            assert_eq!(matches(selector, &web), expected, "{selector}");
        }
    }

    #[test]
    fn negations_want_the_label_to_exist() {
        assert!(!matches("tier!=x", &[]));
        assert!(!matches("tier notin (x)", &[("other", "x")]));
    }

    #[test]
    fn an_invalid_selector_is_refused_with_a_reason() {
        for wrong in ["==", "a==", "a b", "a in web", "a in (b", "a,", ",a", "a\\", "a=b", "ä"] {
            assert!(LabelSelector::parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(LabelSelector::parse("a==").unwrap_err(), "a label or value expected at character 4");
    }
}
