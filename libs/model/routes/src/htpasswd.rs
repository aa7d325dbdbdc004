//! Reads htpasswd files.

/// What [`parse`] accepts, for messages.
pub const FORM: &str =
    "NAME:HASH with a hash of bcrypt (cost 14 at most), apr1 or SHA, as from `htpasswd -nB NAME`";
/// At these, a check takes about a second, for which other logins wait.
const BCRYPT_COST_MAX: u32 = 14;
const ROUNDS_MAX: u32 = 1_000_000;

/// The hash of a password.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of crypt(5)")]
pub enum PasswordHash {
    /// The whole text.
    Bcrypt(String),
    /// `{SHA}`, in Base64.
    Sha1(String),
    /// `$apr1$` and `$1$`.
    Md5Crypt { prefix: String, salt: String, hash: String },
    /// `$5$` and `$6$`.
    ShaCrypt { is_512: bool, rounds: u32, salt: String, hash: String },
}

/// Returns the users with their hashes. A line that cannot be read is an error with its number.
pub fn parse(text: &str) -> impl Iterator<Item = Result<(&str, PasswordHash), usize>> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(|(line, number)| {
        // A third field is a comment.
        let mut fields = line.split(':');
        let name = fields.next().filter(|name| !name.is_empty() && !name.contains(char::is_control));
        name.zip(fields.next().and_then(password_hash)).ok_or(number)
    })
}

fn password_hash(text: &str) -> Option<PasswordHash> {
    if let Some(hash) = text.strip_prefix("{SHA}") {
        return (hash.len() == 28).then(|| PasswordHash::Sha1(hash.into()));
    }
    let (id, rounds, salt, hash) = match text.splitn(6, '$').collect::<Vec<_>>()[..] {
        ["", id, salt, hash] => (id, 5000, salt, hash),
        ["", id @ ("5" | "6"), rounds, salt, hash] => {
            (id, rounds.strip_prefix("rounds=")?.parse().ok()?, salt, hash)
        }
        _ => return None,
    };
    Some(match (id, salt.len(), hash.len()) {
        ("2a" | "2b" | "2y", 2, 53) if (4..=BCRYPT_COST_MAX).contains(&salt.parse().ok()?) => {
            PasswordHash::Bcrypt(text.into())
        }
        ("apr1" | "1", ..=8, 22) => {
            PasswordHash::Md5Crypt { prefix: format!("${id}$"), salt: salt.into(), hash: hash.into() }
        }
        ("5", ..=16, 43) | ("6", ..=16, 86) if rounds <= ROUNDS_MAX => {
            PasswordHash::ShaCrypt { is_512: id == "6", rounds, salt: salt.into(), hash: hash.into() }
        }
        _ => return None,
    })
}
