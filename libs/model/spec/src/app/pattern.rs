//! The regular expressions of LIKE and UNLIKE. They are matched in linear time and have bounded sizes, since
//! users write them.
//!
//! Every master compiles the patterns of an app when its first tasks are placed, and applies nothing else
//! meanwhile. The cost of a pattern is therefore measured as its compiled size: 64 KiB take about a
//! millisecond. The sum is bounded when a document is read. [`compile`] caches compiled patterns, and
//! [`is_match`] results, so that a task that is started again and again costs nothing more.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use regex::{Error, Regex, RegexBuilder};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::model::{App, Operator};
use crate::limits::{CHANGE_PATTERNS_BYTES_MAX, PATTERN_TEXT_BYTES_MAX};
use crate::primitives::lru::LruCache;

/// Largest compiled size of a pattern; a larger one is refused. `apply` depends on it, so masters of
/// different releases must have the same value.
const COMPILED_BYTES_MAX: usize = 1024 * 1024;
/// The compiled sizes that are distinguished. A pattern that does not fit one is tried with the next.
const SIZE_LIMITS: [usize; 5] = [1 << 12, 1 << 14, 1 << 16, 1 << 18, COMPILED_BYTES_MAX];
/// Largest sum of the sizes of cached patterns: those of the largest request, so that placement finds what
/// validation has compiled.
const COMPILED_CACHE_BYTES_MAX: usize = CHANGE_PATTERNS_BYTES_MAX;
/// Largest sum of the sizes of cached results.
const RESULT_CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Memory that a cached result takes besides its key.
const RESULT_BYTES: usize = 128;

/// A compiled pattern, which matches whole values only, like Java's `matches`.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
    /// Upper bound of the compiled size in bytes.
    pub bytes: usize,
}

/// Why a text is not a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The syntax is invalid. Java's look-around and back references are not supported: they cannot be
    /// matched in linear time.
    #[error("is not a valid regular expression")]
    Syntax,
    /// The compiled pattern would be larger than `COMPILED_BYTES_MAX`.
    #[error("is a regular expression that takes more than 1 MiB compiled")]
    TooLarge,
}

impl Pattern {
    /// Whether the pattern matches the whole value.
    pub fn is_match(&self, value: &str) -> bool {
        self.regex.is_match(value)
    }
}

type Compiled = Result<Pattern, PatternError>;

/// The patterns that were compiled last, by their text.
static COMPILED: Mutex<LruCache<Arc<str>, Compiled, COMPILED_CACHE_BYTES_MAX>> = Mutex::new(LruCache::new());
/// The results of [`is_match`], by pattern and value.
static RESULTS: Mutex<LruCache<Arc<str>, Option<bool>, RESULT_CACHE_BYTES_MAX>> = Mutex::new(LruCache::new());

/// Compiles a pattern, or returns it from the cache. The cache only saves time.
pub fn compile(text: &str) -> Compiled {
    let cache = || COMPILED.lock();
    if let Some(compiled) = cache().get(text) {
        return compiled.clone();
    }
    let compiled = compile_uncached(text);
    let bytes = compiled.as_ref().map_or(SIZE_LIMITS[0], |pattern| pattern.bytes);
    cache().insert(text.into(), compiled.clone(), bytes);
    compiled
}

/// Compiles a pattern of a new document, whose length is limited.
pub(crate) fn compile_new(text: &str) -> Result<Pattern, String> {
    if text.len() > PATTERN_TEXT_BYTES_MAX {
        return Err(format!("a regular expression may have {PATTERN_TEXT_BYTES_MAX} characters"));
    }
    compile(text).map_err(|error| error.to_string())
}

/// Whether a pattern matches a whole value; `None` if it is no pattern. For a single value: the result is
/// cached, and known for much longer than the compiled pattern.
pub fn is_match(text: &str, value: &str) -> Option<bool> {
    let cache = || RESULTS.lock();
    let key: Arc<str> = format!("{}:{text}{value}", text.len()).into();
    if let Some(result) = cache().get(&key) {
        return *result;
    }
    let result = compile(text).ok().map(|pattern| pattern.is_match(value));
    let bytes = key.len() + RESULT_BYTES;
    cache().insert(key, result, bytes);
    result
}

fn compile_uncached(text: &str) -> Compiled {
    // The text is checked alone first: `a)(b` is invalid, although it is valid between parentheses.
    check_syntax(text)?;
    let whole = format!(r"\A(?:{text})\z");
    for bytes in SIZE_LIMITS {
        match build(&whole, bytes) {
            // Both forms must fit the largest size, because older releases compile both.
            Ok(regex) if bytes < COMPILED_BYTES_MAX || build(text, bytes).is_ok() => {
                return Ok(Pattern { regex, bytes });
            }
            Ok(_) | Err(Error::CompiledTooBig(_)) => {}
            Err(_) => return Err(PatternError::Syntax),
        }
    }
    Err(PatternError::TooLarge)
}

fn build(pattern: &str, bytes: usize) -> Result<Regex, Error> {
    RegexBuilder::new(pattern).size_limit(bytes).build()
}

/// Checks the syntax of a pattern without compiling it, and so without its size.
pub(crate) fn check_syntax(text: &str) -> Result<(), PatternError> {
    match build(text, 0) {
        Ok(_) | Err(Error::CompiledTooBig(_)) => Ok(()),
        Err(_) => Err(PatternError::Syntax),
    }
}

/// Compiled size of one range of characters or one literal byte, for [`estimated_bytes`].
const RANGE_BYTES: usize = 64;

/// Returns about how many bytes a pattern takes compiled, in a few microseconds. Used to decide when to
/// compile a pattern, never whether it is accepted.
pub fn estimated_bytes(text: &str) -> usize {
    regex_syntax::parse(text).map_or(0, |parsed| count_ranges(&parsed).saturating_mul(RANGE_BYTES))
}

/// Counts the ranges of characters in a pattern, each as often as it is repeated. The parser bounds the depth.
fn count_ranges(part: &Hir) -> usize {
    let sum = |parts: &[Hir]| parts.iter().map(count_ranges).fold(0, usize::saturating_add);
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Unicode(class)) => class.ranges().len(),
        HirKind::Class(Class::Bytes(class)) => class.ranges().len(),
        HirKind::Repetition(repetition) => {
            let times = repetition.max.unwrap_or(repetition.min).max(1);
            count_ranges(&repetition.sub).saturating_mul(times as usize)
        }
        HirKind::Capture(capture) => count_ranges(&capture.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => sum(parts),
    }
}

/// Returns the patterns of an app, repeated ones too.
pub fn patterns_of(app: &App) -> impl Iterator<Item = &str> {
    let constraints = app.constraints.iter();
    let patterns = constraints.filter(|one| matches!(one.operator, Operator::Like | Operator::Unlike));
    patterns.filter_map(|constraint| constraint.value.as_deref())
}

/// The patterns of several apps, each counted once.
#[derive(Clone, Debug, Default)]
pub struct PatternSet {
    texts: BTreeSet<Arc<str>>,
    /// Sum of the compiled sizes in bytes.
    bytes: usize,
}

impl PatternSet {
    /// Adds the patterns of an app.
    pub fn add(&mut self, app: &App) {
        for text in patterns_of(app) {
            if !self.texts.contains(text) {
                self.texts.insert(text.into());
                self.bytes += compile(text).map_or(COMPILED_BYTES_MAX, |pattern| pattern.bytes);
            }
        }
    }

    /// Returns what is wrong if these are too many for one request.
    pub fn check_size(&self) -> Result<(), String> {
        if self.bytes <= CHANGE_PATTERNS_BYTES_MAX {
            return Ok(());
        }
        let message = "the compiled regular expressions of one request may take";
        Err(format!("{message} {CHANGE_PATTERNS_BYTES_MAX} bytes: split the request"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_only_whole_values() {
        let pattern = compile("rack-[7-9]|x").unwrap();
        assert!(pattern.is_match("rack-7") && pattern.is_match("x"));
        assert!(!pattern.is_match("rack-70") && !pattern.is_match("ax"));
    }

    #[test]
    fn the_memory_of_a_compiled_pattern_is_estimated() {
        // `\w` contains the whole alphabet of Unicode.
        for (text, bytes) in
            [("slave-17", 1 << 12), (r"rack-\d+", 1 << 14), (r"\w+", 1 << 16), (r"\w{1,20}", 1 << 20)]
        {
            assert_eq!(compile(text).unwrap().bytes, bytes, "{text}");
        }
    }

    #[test]
    fn invalid_and_too_large_patterns_are_refused() {
        for text in ["(", "a)(b", r"(?=x)"] {
            assert_eq!(compile(text).unwrap_err(), PatternError::Syntax, "{text}");
            assert_eq!(check_syntax(text), Err(PatternError::Syntax), "{text}");
        }
        let large = "((a{100}){100}){100}";
        assert_eq!((compile(large).unwrap_err(), check_syntax(large)), (PatternError::TooLarge, Ok(())));
    }

    #[test]
    fn results_are_those_of_the_compiled_pattern() {
        for _ in 0..2 {
            assert_eq!(is_match("rack-[7-9]", "rack-8"), Some(true));
            assert_eq!(is_match("rack-[7-9]", "rack-80"), Some(false));
            assert_eq!(is_match("(", "rack-8"), None);
            // The same characters, divided between pattern and value in another way.
            assert_eq!((is_match("a", "aa"), is_match("aa", "a")), (Some(false), Some(false)));
            assert_eq!(is_match("a+", "aa"), Some(true));
        }
    }

    #[test]
    fn the_size_is_estimated_without_compiling() {
        let hosts = (0..200).map(|host| format!("host-{host}")).collect::<Vec<_>>().join("|");
        for text in ["slave-17", r"rack-\d+", r"\w+", r"\w{1,20}", r"(\w{3}-){4}", "[a-z]{40}", &hosts] {
            let (estimated, compiled) = (estimated_bytes(text), compile(text).unwrap().bytes);
            let is_close = estimated <= compiled * 2 && compiled <= (estimated * 8).max(SIZE_LIMITS[1]);
            assert!(is_close, "{text}: {estimated} {compiled}");
        }
        assert!(estimated_bytes("((a{100}){100}){100}") > COMPILED_BYTES_MAX);
        assert_eq!(estimated_bytes("("), 0);
    }
}
