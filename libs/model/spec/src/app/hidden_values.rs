//! Hides the secrets in addresses of `fetch` and `artifacts` from those who may not see the values of variables.

/// Stands in place of a value that is hidden.
pub const HIDDEN_VALUE: &str = "********";

/// Returns an address of a file to download with its user information and the values of its query parameters hidden. A
/// parameter without a name is hidden as a whole. A path on the machine of the agent has neither and stays as it is.
pub fn uri_without_values(uri: &str) -> String {
    let Some((scheme, rest)) = uri.split_once("://") else { return uri.to_owned() };
    let (place, query) = rest.split_once('?').map_or((rest, None), |(place, query)| (place, Some(query)));
    let (authority, path) = place.split_at(place.find(['/', '#']).unwrap_or(place.len()));
    let host = match authority.rsplit_once('@') {
        Some((_, host)) => format!("{HIDDEN_VALUE}@{host}"),
        None => authority.to_owned(),
    };
    let hidden = |parameter: &str| match parameter.split_once('=') {
        Some((name, _)) => format!("{name}={HIDDEN_VALUE}"),
        None => HIDDEN_VALUE.to_owned(),
    };
    let query = query.map(|query| query.split('&').map(hidden).collect::<Vec<_>>().join("&"));
    let query = query.map_or_else(String::new, |query| format!("?{query}"));
    format!("{scheme}://{host}{path}{query}")
}

/// Returns a message with the secrets in its addresses hidden. These may be in quotes, and contain no blanks.
pub fn message_without_values(message: &str) -> String {
    let hidden = |word: &str| {
        let uri = word.trim_matches(['\'', '`']);
        if uri.contains("://") { word.replace(uri, &uri_without_values(uri)) } else { word.to_owned() }
    };
    message.split(' ').map(hidden).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::{message_without_values, uri_without_values};

    #[test]
    fn a_message_keeps_everything_but_the_secrets_of_its_addresses() {
        let message = |uri: &str| format!("fetching {uri} is  not allowed: `set /a?b=c --fetch '{uri}'`");
        let shown = message_without_values(&message("http://a:secret@h/x?b=secret"));
        assert_eq!(shown, message("http://********@h/x?b=********"));
    }

    #[test]
    fn the_secrets_of_an_address_are_hidden_and_the_rest_stays() {
        for (uri, shown) in [
            (
                "https://ann:secret@h:1/a/b@c?sig=secret&x=",
                "https://********@h:1/a/b@c?sig=********&x=********",
            ),
            ("http://secret@h?secret", "http://********@h?********"),
            ("http://a:p@ss@h/x?to=http://b/?c=secret", "http://********@h/x?to=********"),
            ("http://h/x?a=1#secret", "http://h/x?a=********"),
            ("https://h/a.tgz", "https://h/a.tgz"),
            ("/srv/a@b?c=d", "/srv/a@b?c=d"),
            ("file:///srv/a@b", "file:///srv/a@b"),
        ] {
            assert_eq!(uri_without_values(uri), shown);
            assert_eq!(uri_without_values(shown), shown);
        }
    }
}
