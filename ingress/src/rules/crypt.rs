//! Compares a password with a hash of an htpasswd file.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512, digest};
use routes::htpasswd::PasswordHash;

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

pub fn verify(password: &[u8], stored: &PasswordHash) -> bool {
    let (computed, hash) = match stored {
        PasswordHash::Bcrypt(hash) => return bcrypt::verify(password, hash).unwrap_or(false),
        PasswordHash::Sha1(hash) => {
            (BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)), hash)
        }
        PasswordHash::Md5Crypt { prefix, salt, hash } => {
            (md5_crypt(password, prefix.as_bytes(), salt.as_bytes()), hash)
        }
        PasswordHash::ShaCrypt { is_512, rounds, salt, hash } => {
            (sha_crypt(password, salt.as_bytes(), *is_512, *rounds), hash)
        }
    };
    // Hashed again, so that the time of the comparison says nothing about the stored hash.
    digest(&SHA256, computed.as_bytes()).as_ref() == digest(&SHA256, hash.as_bytes()).as_ref()
}

fn md5_crypt(password: &[u8], prefix: &[u8], salt: &[u8]) -> String {
    let hash = |input: &[u8]| Md5::digest(input).to_vec();
    let alternate = hash(&[password, salt, password].concat());
    let mut input = [password, prefix, salt, &cycled(&alternate, password.len())].concat();
    input.extend(bits(password.len()).map(|is_set| if is_set { 0 } else { password[0] }));
    encode(
        &stretch(hash, &input, password, salt, 1000),
        &[0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11],
    )
}

fn sha_crypt(password: &[u8], salt: &[u8], is_512: bool, rounds: u32) -> String {
    let hash = |input: &[u8]| digest(if is_512 { &SHA512 } else { &SHA256 }, input).as_ref().to_vec();
    let alternate = hash(&[password, salt, password].concat());
    let mut input = [password, salt, &cycled(&alternate, password.len())].concat();
    input.extend(bits(password.len()).flat_map(|is_set| if is_set { &alternate[..] } else { password }));
    let password = cycled(&hash(&password.repeat(password.len())), password.len());
    let salt = cycled(&hash(&salt.repeat(16 + usize::from(hash(&input)[0]))), salt.len());
    let sum = stretch(hash, &input, &password, &salt, rounds);
    // Each group has a byte from each third of the sum, in an order that rotates.
    let third = sum.len() / 3;
    let turn = if is_512 { 1 } else { 2 };
    let groups =
        (0..third).flat_map(|group| (0..3).map(move |place| group + (group * turn + place) % 3 * third));
    encode(&sum, &groups.chain((3 * third..sum.len()).rev()).collect::<Vec<_>>())
}

fn cycled(bytes: &[u8], length: usize) -> Vec<u8> {
    bytes.iter().copied().cycle().take(length).collect()
}

/// Returns the binary digits of a number, the lowest first.
fn bits(number: usize) -> impl Iterator<Item = bool> {
    (0..usize::BITS - number.leading_zeros()).map(move |bit| number >> bit & 1 == 1)
}

fn stretch(
    hash: impl Fn(&[u8]) -> Vec<u8>,
    input: &[u8],
    password: &[u8],
    salt: &[u8],
    rounds: u32,
) -> Vec<u8> {
    (0..rounds).fold(hash(input), |sum, round| {
        let [first, last] = if round % 2 == 1 { [password, &sum] } else { [&sum, password] };
        let unless_multiple = |of: u32, bytes| if round % of == 0 { &[][..] } else { bytes };
        hash(&[first, unless_multiple(3, salt), unless_multiple(7, password), last].concat())
    })
}

fn encode(sum: &[u8], order: &[usize]) -> String {
    let digits = order.chunks(3).flat_map(|group| {
        let value = group.iter().fold(0, |value, at| value << 8 | usize::from(sum[*at]));
        (0..=group.len()).map(move |digit| char::from(ALPHABET[value >> (6 * digit) & 63]))
    });
    digits.collect()
}
