//! The query of a request or a page.

/// Query parameters in their order; keys may repeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryParams {
    params: Vec<(String, String)>,
    /// Whether the client must not see the values of variables.
    pub hides_values: bool,
}

impl QueryParams {
    /// Parses the text after the `?`. Its length is bounded by the size of a request line.
    pub fn parse(text: &str) -> Self {
        let params = form_urlencoded::parse(text.as_bytes()).into_owned().collect();
        Self { params, hides_values: false }
    }

    /// Returns all parameters.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.params.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns every value of a key.
    pub fn get_all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.params.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Returns the first value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.params.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Returns the parameters as the text of a query in which `key` has this value alone, or is missing.
    pub fn with(&self, key: &str, value: Option<&str>) -> String {
        let others = self.params.iter().filter(|(name, text)| name != key && !text.is_empty());
        let others = others.map(|(name, text)| (name.as_str(), text.as_str()));
        let pairs = others.chain(value.map(|value| (key, value)));
        form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
    }

    /// Parses a boolean in upper or lower case (clients.md rule 4). Any value but `true` is false, as in
    /// Java.
    pub fn flag(&self, key: &str, default: bool) -> bool {
        self.get(key).map_or(default, |value| value.eq_ignore_ascii_case("true"))
    }
}
