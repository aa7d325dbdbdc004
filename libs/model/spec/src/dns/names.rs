//! The DNS names of apps, tasks and ports (Mesos-DNS mesos-dns.md section 3). Converts text to text, without
//! state.
//!
//! An app has two names: its path reversed and joined with dashes (`/shop/api` is `api-shop`), and the
//! *dotted* form `api.shop`, which is common as well. Both occur in three places: the host name, the service
//! label of SRV records, and the canonical name of one task. Two apps can have host names or service labels in
//! common. They then have the same dashed name, also if labels were shortened, so masters compare only that one.
//! A further name, [`unique_name`], belongs to one app only.

use std::fmt::{self, Display, Write as _};

use base::ids::{AgentId, AppId, TaskId};
use sha1_smol::Sha1;

/// The framework of apps, which the names of their tasks are below.
pub const MARATHON: &str = "marathon";
/// The framework of jobs, which the names of their runs are below.
pub const METRONOME: &str = "metronome";

/// The names of masters below the domain. Each master also has one with its number, such as `master0`.
pub const MASTER_NAMES: [&str; 5] = ["leader", "master", "ns1", MARATHON, METRONOME];

/// Longest name as text, without the final dot (RFC 1035, section 2.3.4: 255 bytes in a message).
pub const NAME_BYTES_MAX: usize = 253;

/// Longest label (RFC 1035, section 2.3.4).
const LABEL_MAX: usize = 63;

/// Length of labels that end in a hash, with space for the underscore of a service label. Among unique names and among the names
/// of tasks all other labels are shorter, so no id can be chosen that has the label of another app.
const HASHED_LABEL_BYTES: usize = LABEL_MAX - 1;

/// Characters of that hash: 100 bits, so that no two labels have the same.
const LABEL_HASH_BYTES: usize = 20;

/// Longest agent suffix: enough for all agent ids of Gantry (`s` and a number), and it leaves space for the
/// app's name.
const AGENT_MAX: usize = 20;

/// The first five characters of the z-base-32 form of the SHA-1 of a task id.
pub type TaskHash = [u8; 5];

/// Converts any text to a DNS label, as Mesos-DNS does by default: ASCII letters become lower case, `.` and
/// `_` become `-`, other characters that host names may not contain are dropped, as are dashes at both ends,
/// and the result has at most 63 characters.
pub fn label(text: &str) -> String {
    let kept = text.chars().filter_map(|c| match c {
        'a'..='z' | '0'..='9' => Some(c),
        'A'..='Z' => Some(c.to_ascii_lowercase()),
        '-' | '.' | '_' => Some('-'),
        _ => None,
    });
    let clean: String = kept.collect();
    truncate_label(clean.trim_start_matches('-'), LABEL_MAX)
}

/// Shortens a text to `max` bytes without a dash at the end. If the cut leaves dashes, they are removed and
/// what follows them moves up: an oddity of Mesos-DNS that its own tests pin.
fn truncate_label(text: &str, max: usize) -> String {
    let mut head = text.to_owned();
    while head.len() > max {
        let rest = head.split_off(max);
        head.truncate(head.trim_end_matches('-').len());
        if head.len() == max {
            return head;
        }
        head.push_str(rest.trim_start_matches('-'));
    }
    head.truncate(head.trim_end_matches('-').len());
    head
}

/// Returns the host names of an app without framework and domain: the dashed one, and the dotted one if it
/// differs and a query can contain it.
pub fn host_names(app: &AppId) -> impl Iterator<Item = String> {
    let dotted = app.mesos_name();
    let dashed = label(&dotted);
    let is_valid = dotted != dashed && dotted.split('.').all(|part| (1..=LABEL_MAX).contains(&part.len()));
    std::iter::once(dashed).chain(is_valid.then_some(dotted))
}

/// Returns the name of an app below `app.<domain>`, which no other app has: its path reversed and joined with
/// dots. A dot inside a segment becomes two dashes, and a run of two or more dashes gets one more, so that
/// different ids have different names. A long label ends in a hash of the whole.
pub fn unique_name(app: &AppId) -> String {
    app.segments().rev().map(segment_label).collect::<Vec<_>>().join(".")
}

fn segment_label(segment: &str) -> String {
    let (mut label, mut dashes) = (String::with_capacity(segment.len()), 0);
    for c in segment.chars() {
        dashes = if c == '-' { dashes + 1 } else { 0 };
        if c == '.' || dashes == 2 {
            label.push_str("--");
        } else {
            label.push(c);
        }
    }
    if label.len() < HASHED_LABEL_BYTES { label } else { hashed_label(&label, '-', HASHED_LABEL_BYTES) }
}

/// Shortens a label of at least `bytes` bytes to this length: its end is replaced by `separator` and a hash of the whole, so that
/// different labels stay different.
fn hashed_label(label: &str, separator: char, bytes: usize) -> String {
    let hash: [u8; LABEL_HASH_BYTES] = hash_of(label);
    format!("{}{separator}{}", &label[..bytes - 1 - LABEL_HASH_BYTES], hash_text(&hash))
}

/// Returns the label of a host name in SRV owners: `_api-shop`, `_api.shop`. The underscore counts, so a
/// label of 63 characters is shortened (Mesos-DNS leaves 64, which no query can contain). It then has a second
/// underscore, and no host name has any, so no id can be chosen that has the service label of another app.
pub fn service_label(host: &str) -> String {
    let (first, rest) = host.split_at(host.find('.').unwrap_or(host.len()));
    if first.len() < LABEL_MAX {
        return format!("_{host}");
    }
    format!("_{}{rest}", hashed_label(first, '_', HASHED_LABEL_BYTES))
}

/// Returns the name of one task: `api-shop-<hash>-<agent>`, `api.shop-<hash>-<agent>`. The label is shortened
/// if the whole would be too long (Mesos-DNS then leaves SRV queries without any answer). No name of a task has a
/// label of 63 characters: host names that are cut there can end in anything, also like the name of a task.
pub fn canonical_name(host: &str, hash: &TaskHash, agent: &str) -> String {
    let suffix = format!("-{}-{agent}", hash_text(hash));
    let (front, last) = host.split_at(host.rfind('.').map_or(0, |dot| dot + 1));
    let bytes = HASHED_LABEL_BYTES - suffix.len();
    if last.len() < bytes {
        return format!("{host}{suffix}");
    }
    format!("{front}{}{suffix}", hashed_label(last, '-', bytes))
}

/// Returns the part of an agent id that is in canonical names: lower case, after the last dash (`s12` of
/// `...-S12`).
pub fn agent_suffix(agent: &AgentId) -> String {
    let tail = agent.as_str().rsplit('-').next().unwrap_or_default();
    truncate_label(&label(tail), AGENT_MAX)
}

/// Returns the hash of a task id for its canonical name.
pub fn task_hash(task: &TaskId) -> TaskHash {
    hash_of(task)
}

/// Hashes a text while it is formatted: a zone hashes the id of each task that starts.
struct TextHasher(Sha1);

impl fmt::Write for TextHasher {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        self.0.update(part.as_bytes());
        Ok(())
    }
}

/// Returns the first characters, up to 25, of the z-base-32 form of a text's SHA-1.
pub fn hash_of<const LENGTH: usize>(text: impl Display) -> [u8; LENGTH] {
    const Z_BASE_32: &[u8; 32] = b"ybndrfg8ejkmcpqxot1uwisza345h769";
    let mut hasher = TextHasher(Sha1::new());
    write!(hasher, "{text}").expect("a hasher takes any text");
    let digest = hasher.0.digest().bytes();
    let bits = digest[..16].iter().fold(0_u128, |bits, byte| bits << 8 | u128::from(*byte));
    std::array::from_fn(|i| Z_BASE_32[(bits >> (123 - 5 * i)) as usize & 31])
}

/// Returns the hash as text.
pub fn hash_text(hash: &[u8]) -> &str {
    std::str::from_utf8(hash).expect("z-base-32 is ASCII")
}

/// Returns the hash at the end of a canonical name, if it has the form of one: `fdmwe` of `web-fdmwe-s0`.
pub fn hash_in_name(name: &str) -> Option<TaskHash> {
    let (front, _) = name.rsplit_once('-')?;
    let (_, hash) = front.rsplit_once('-')?;
    hash.as_bytes().try_into().ok()
}

/// Reverses the labels: `api.prod.shop` gives `shop.prod.api`. In this order all names below a name are
/// adjacent.
pub fn reversed_labels(name: &str) -> String {
    name.rsplit('.').collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn host(app: &str) -> Vec<String> {
        host_names(&AppId::parse(app).unwrap()).collect()
    }

    #[test]
    fn apps_in_groups_have_a_dashed_and_a_dotted_name() {
        assert_eq!(host("/web"), ["web"]);
        assert_eq!(host("/shop/prod/api"), ["api-prod-shop", "api.prod.shop"]);
        assert_eq!(host("/a.b/c"), ["c-a-b", "c.a.b"]);
        let long = "x".repeat(64);
        assert_eq!(
            host(&format!("/{long}")),
            ["x".repeat(63)],
            "a dotted name that no query can contain is left out"
        );
    }

    #[test]
    fn unique_names_differ_for_all_apps() {
        let unique = |app: &str| unique_name(&AppId::parse(app).unwrap());
        for (app, name) in [
            ("/web", "web"),
            ("/a-b", "a-b"),
            ("/b/a", "a.b"),
            ("/a.b", "a--b"),
            ("/a--b", "a---b"),
            ("/a---b", "a----b"),
            ("/x/a.b-c", "a--b-c.x"),
        ] {
            assert_eq!(unique(app), name, "{app}");
        }
        let long = "x".repeat(61);
        assert_eq!(unique(&format!("/{long}")), long);
        let [one, two] = ["a", "b"].map(|end| unique(&format!("/{long}{end}")));
        assert!(one != two && one.len() == 62 && two.len() == 62, "{one} {two}");
        assert!(one.starts_with(&long[..41]) && label(&one) == one, "{one}");
        assert_ne!(unique(&format!("/{one}")), one, "an id that looks like the name of another app");
    }

    #[test]
    fn service_canonical_and_agent_names_have_their_format() {
        assert_eq!(service_label("api.prod.shop"), "_api.prod.shop");
        assert_eq!(service_label("web"), "_web");
        assert_eq!(canonical_name("api.prod.shop", b"h53w7", "s0"), "api.prod.shop-h53w7-s0");
        assert_eq!(hash_in_name("api.prod.shop-h53w7-s0"), Some(*b"h53w7"));
        assert_eq!((hash_in_name("web"), hash_in_name("a-b-c")), (None, None));
        assert_eq!(agent_suffix(&AgentId::new("0a1b2c3d-0000-4000-8000-000000000001-S12")), "s12");
        assert_eq!(agent_suffix(&AgentId::new("Laptop")), "laptop");
    }

    #[test]
    fn long_labels_end_in_a_hash() {
        let long = "y".repeat(63);
        assert_eq!(service_label(&long[1..]), format!("_{}", &long[1..]));
        assert_eq!((service_label(&long).len(), service_label(&format!("{long}.shop")).len()), (63, 68));
        assert_eq!(canonical_name(&long[..52], b"h53w7", "s0"), format!("{}-h53w7-s0", &long[..52]));
        for agent in ["s0", "s123456"] {
            let name = canonical_name(&long, b"h53w7", agent);
            assert!(name.len() == 62 && name.ends_with(&format!("-h53w7-{agent}")), "{name}");
        }
    }

    /// Masters compare only the dashed names of apps.
    #[test]
    fn apps_with_different_dashed_names_share_no_service_label() {
        let mut owners = HashMap::new();
        for (length, dashes) in (50..70).flat_map(|length| (0..20).map(move |dashes| (length, dashes))) {
            let id = format!("/shop/{}{}a", "a".repeat(length - dashes), "-".repeat(dashes));
            let hosts = host(&id);
            for label in hosts.iter().map(|host| service_label(host)) {
                let owner = owners.entry(label).or_insert_with(|| hosts[0].clone());
                assert_eq!(*owner, hosts[0], "{id}");
            }
        }
    }
}
