//! The name of a cluster on each page, in a colour, so that no person takes the production cluster for another one.

use std::str::FromStr;

use uuid::Uuid;

/// Colours that a label can have. The style sheet has a class for each.
const COLOURS: [&str; 6] = ["grey", "red", "orange", "green", "blue", "purple"];
/// Maximum number of characters.
const CHARS_MAX: usize = 40;

/// The words of which the names of clusters are made. A cluster's name must not change, so neither may these lists.
const QUALITIES: [&str; 16] = [
    "amber", "brisk", "calm", "deep", "early", "fair", "grand", "high", "keen", "level", "mild", "north",
    "open", "quiet", "swift", "wide",
];
const PLACES: [&str; 16] = [
    "basin", "bay", "berth", "canal", "cape", "channel", "cove", "delta", "dock", "harbor", "inlet", "jetty",
    "lagoon", "pier", "quay", "wharf",
];
/// Number of different names: each pair of words with a number below 100.
const NAMES: u128 = 16 * 16 * 100;

/// Returns the name of the cluster with this id, for one that has no label: `calm-harbor-42`.
pub fn cluster_name(id: Uuid) -> String {
    let number = (id.as_u128() % NAMES) as usize;
    format!("{}-{}-{}", QUALITIES[number % 16], PLACES[number / 16 % 16], number / 256)
}

/// A name in a colour: `production:red`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterLabel {
    /// The name.
    pub text: String,
    /// One of the colours that the style sheet has.
    pub colour: &'static str,
}

impl FromStr for ClusterLabel {
    type Err = String;

    /// Parses `TEXT` or `TEXT:COLOUR`.
    fn from_str(value: &str) -> Result<Self, String> {
        let (text, colour) = value.rsplit_once(':').unwrap_or((value, COLOURS[0]));
        let known = COLOURS.into_iter().find(|known| *known == colour);
        let colour = known.ok_or_else(|| format!("the colour is one of {}", COLOURS.join(", ")))?;
        if text.trim().is_empty() || text.chars().count() > CHARS_MAX {
            return Err(format!("write a name of up to {CHARS_MAX} characters, such as production:red"));
        }
        Ok(Self { text: text.trim().to_owned(), colour })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_keeps_the_name_that_follows_from_its_id() {
        assert_eq!(cluster_name(Uuid::from_u128(42 * 256 + 9 * 16 + 2)), "calm-harbor-42");
    }

    #[test]
    fn a_label_has_a_text_and_a_known_colour() {
        let parsed = |text: &str| text.parse::<ClusterLabel>().map(|label| (label.text, label.colour));
        assert_eq!(parsed("test"), Ok(("test".to_owned(), "grey")));
        assert_eq!(parsed("EU: production:red"), Ok(("EU: production".to_owned(), "red")));
        for wrong in ["", ":red", "test:pink", &"x".repeat(41)] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
