//! The id of a tree: a directory, a file or an image in the cluster's store.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{GroupId, IdError};
use crate::hex;

/// The BLAKE3 hash of a tree's manifest. Its text is hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreeId(pub [u8; 32]);

impl fmt::Display for TreeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for TreeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for TreeId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let invalid = || IdError::Tree(text.to_owned());
        if text.len() != 64 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).map_err(|_| invalid())?;
        }
        Ok(Self(bytes))
    }
}

impl Serialize for TreeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for TreeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom),
            false => <[u8; 32]>::deserialize(deserializer).map(Self),
        }
    }
}

/// A tree of one group. Groups share no blocks, so knowing a hash gives no access to the data of another group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TreeKey {
    /// The group whose apps and jobs may use the tree, at any depth.
    pub group: GroupId,
    /// The tree.
    pub tree: TreeId,
}

impl TreeKey {
    /// Returns the keys under which the app or job at `path` may find a tree, that of the innermost group first.
    pub fn around(path: &str, tree: TreeId) -> impl Iterator<Item = Self> + use<> {
        std::iter::successors(GroupId::parse(path).ok(), GroupId::parent)
            .map(move |group| Self { group, tree })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_id_has_64_hexadecimal_digits() {
        let text = "0f".repeat(32);
        assert_eq!(text.parse(), Ok(TreeId([15; 32])));
        assert_eq!(TreeId([15; 32]).to_string(), text);
        for wrong in [String::new(), "0f".repeat(31), "+f".repeat(32), "é".repeat(32)] {
            assert!(wrong.parse::<TreeId>().is_err(), "{wrong}");
        }
    }
}
