//! The search of the site: finds sections of pages by their words, the best first. A section is a heading with the text up to the
//! next one.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::markdown::{PageHeading, RenderedPage, escape, headings_of, plain_text};
use super::{contents, source};

/// Maximum number of characters and of words that are searched for. The others are ignored: each word is compared with all words of
/// the documentation.
pub(crate) const QUERY_CHARS_MAX: usize = 100;
const QUERY_WORDS_MAX: usize = 8;
/// Number of sections that are shown.
const SHOWN_MAX: usize = 20;
/// Number of words and punctuation marks that are shown of a section, and how many of them come before the first word that was
/// searched for.
const EXCERPT_PARTS: usize = 50;
const PARTS_BEFORE: usize = 10;

/// A word of the pages is suggested in place of one that no page has if their similarity is at least this, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.85;

/// The sections of all pages but the list of them.
static INDEX: LazyLock<SearchIndex> = LazyLock::new(|| {
    let page = |url: String| {
        let text = source(&format!("{}.md", url.strip_prefix("/docs/")?))?;
        Some((url, text))
    };
    SearchIndex::new(&contents::page_urls().into_iter().filter_map(page).collect::<Vec<_>>())
});

/// A section of a page.
#[derive(Debug)]
struct PageSection {
    url: String,
    /// The title of the page.
    page: String,
    heading: String,
    /// The text below the heading, in Markdown.
    text: &'static str,
}

#[derive(Debug)]
struct SearchIndex {
    sections: Vec<PageSection>,
    /// Each word with the positions of the sections that have it, and how much it says about them.
    words: BTreeMap<String, Vec<(usize, f32)>>,
}

impl SearchIndex {
    /// Creates the index of pages, each with its address and its text. Pages for everyday use come first, and weigh up to three
    /// times as much as the last ones.
    fn new(pages: &[(String, &'static str)]) -> Self {
        let mut index = Self { sections: Vec::new(), words: BTreeMap::new() };
        for (number, (url, text)) in pages.iter().enumerate() {
            let page_weight = 1.0 - number as f32 / (1.5 * pages.len() as f32);
            let headings = headings_of(text);
            let ends = headings.iter().skip(1).map(|next| next.place.start).chain([text.len()]);
            for (PageHeading { text: heading, id, place, .. }, end) in headings.iter().zip(ends) {
                let section = PageSection {
                    url: format!("{url}#{id}"),
                    page: headings[0].text.clone(),
                    heading: heading.clone(),
                    text: &text[place.end..end],
                };
                for (word, weight) in section.word_weights() {
                    let places = index.words.entry(word).or_default();
                    places.push((index.sections.len(), page_weight * weight));
                }
                index.sections.push(section);
            }
        }
        index
    }

    /// Returns the sections that have one of the words, the best first. A word that few sections have says most.
    fn find(&self, wanted: &[String]) -> Vec<&PageSection> {
        let mut scores = vec![0.0_f32; self.sections.len()];
        for wanted_word in wanted {
            let mut weights = vec![0.0_f32; self.sections.len()];
            for (word, places) in &self.words {
                let similarity = similarity(word, wanted_word);
                if similarity > 0.0 {
                    for (section, weight) in places {
                        weights[*section] = weights[*section].max(similarity * weight);
                    }
                }
            }
            let count = weights.iter().filter(|weight| **weight > 0.0).count().max(1);
            let rarity = ((self.sections.len() + 1) as f32 / count as f32).ln();
            scores.iter_mut().zip(weights).for_each(|(score, weight)| *score += rarity * weight);
        }
        let mut found: Vec<(f32, &PageSection)> =
            scores.into_iter().zip(&self.sections).filter(|(score, _)| *score > 0.0).collect();
        found.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        found.into_iter().map(|(_, section)| section).collect()
    }

    /// Returns the words of the pages that are most similar to the wanted ones, if all of these are probably misspelt.
    fn meant(&self, wanted: &[String]) -> Option<String> {
        let most_similar = |wanted: &String| {
            let words = self.words.keys().map(|word| (strsim::jaro_winkler(word, wanted), word.as_str()));
            let best = words.max_by(|(one, _), (other, _)| one.total_cmp(other));
            best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, word)| word)
        };
        let words: Option<Vec<&str>> = wanted.iter().map(most_similar).collect();
        words.map(|words| words.join(" "))
    }
}

impl PageSection {
    /// Returns the words with how much each says about the section. It says more in a short heading or text than in a long one.
    fn word_weights(&self) -> BTreeMap<String, f32> {
        let text: Vec<String> = words(&plain_text(self.text)).collect();
        let mut weights = BTreeMap::<String, f32>::new();
        for word in &text {
            *weights.entry(word.clone()).or_default() += 1.0;
        }
        for weight in weights.values_mut() {
            *weight /= *weight + 1.0 + text.len() as f32 / 200.0;
        }
        let heading: Vec<String> = words(&self.heading).collect();
        let heading_weight = 2.0 / (1 + heading.len()) as f32;
        for word in heading {
            *weights.entry(word).or_default() += heading_weight;
        }
        for word in words(&self.page) {
            *weights.entry(word).or_default() += 0.3;
        }
        weights
    }

    /// Returns the part of the text that has most of the words close together, as HTML with these words marked.
    fn excerpt(&self, wanted: &[String]) -> String {
        let text = plain_text(self.text).split_whitespace().collect::<Vec<_>>().join(" ");
        // Each word with what follows it, and a bit for each wanted word that it is similar to.
        let parts = text.split_inclusive(is_separator).map(|part| {
            let word = normalized(part.trim_end_matches(is_separator));
            let similar = wanted.iter().enumerate().filter(|(_, wanted)| similarity(&word, wanted) > 0.0);
            (part, similar.fold(0_u32, |bits, (number, _)| bits | (1 << number)))
        });
        let parts: Vec<(&str, u32)> = parts.collect();
        let count_from = |start: &usize| {
            let near = parts[*start..].iter().take(EXCERPT_PARTS - PARTS_BEFORE);
            near.fold(0_u32, |all, (_, bits)| all | *bits).count_ones()
        };
        // Of several that are equally good the first.
        let starts = (0..parts.len()).rev().filter(|start| parts[*start].1 != 0);
        let start = starts.max_by_key(count_from).unwrap_or_default().saturating_sub(PARTS_BEFORE);
        let end = parts.len().min(start + EXCERPT_PARTS);
        let mut html = String::from(if start > 0 { "... " } else { "" });
        for (part, bits) in &parts[start..end] {
            let (word, rest) = part.split_at(part.trim_end_matches(is_separator).len());
            match *bits {
                0 => html.push_str(&escape(part)),
                _ => html.push_str(&format!("<mark>{}</mark>{}", escape(word), escape(rest))),
            }
        }
        html.push_str(if end < parts.len() { "..." } else { "" });
        html
    }
}

/// Returns the page with what a search for a text of at most [`QUERY_CHARS_MAX`] has found.
pub(crate) fn results(query: &str) -> RenderedPage {
    let mut wanted: Vec<String> = Vec::new();
    for word in words(query) {
        if wanted.len() < QUERY_WORDS_MAX && !wanted.contains(&word) {
            wanted.push(word);
        }
    }
    let found = INDEX.find(&wanted);
    let shown = found.len().min(SHOWN_MAX);
    let summary = match found.len() {
        0 if wanted.is_empty() => "Write words into the field above.".to_owned(),
        0 => {
            let meant = INDEX.meant(&wanted).map(|words| {
                let words = escape(&words);
                format!(" Did you mean <a href=\"/docs/search?q={words}\">{words}</a>?")
            });
            format!("No page has <strong>{}</strong>.{}", escape(query), meant.unwrap_or_default())
        }
        all => format!("{shown} of {all} sections for <strong>{}</strong>, the best first:", escape(query)),
    };
    let items = found.iter().take(shown).map(|section| {
        let PageSection { url, page, heading, .. } = section;
        let page = if page == heading { String::new() } else { format!(" in {}", escape(page)) };
        let (heading, excerpt) = (escape(heading), section.excerpt(&wanted));
        format!("<li><a href=\"{url}\">{heading}</a>{page}\n<p>{excerpt}</p></li>\n")
    });
    let items: String = items.collect();
    let list = if shown > 0 { format!("<ol class=\"results\">\n{items}</ol>\n") } else { String::new() };
    let html = format!("<h1>Search</h1>\n<p>{summary}</p>\n{list}");
    RenderedPage { title: "Search".to_owned(), headings: Vec::new(), html }
}

/// Returns the words of a text as they are compared.
fn words(text: &str) -> impl Iterator<Item = String> {
    text.split(is_separator).filter(|word| !word.is_empty()).map(normalized)
}

fn is_separator(letter: char) -> bool {
    !letter.is_alphanumeric()
}

/// Returns a word in lower case and without the `s` of the plural.
fn normalized(word: &str) -> String {
    let mut word = word.to_lowercase();
    if word.len() > 3 && word.ends_with('s') && !word.ends_with("ss") {
        word.pop();
    }
    word
}

/// Returns how similar a word is to a wanted one, from 0 to 1. Most words contain some short ones by chance.
fn similarity(word: &str, wanted: &str) -> f32 {
    match word.find(wanted) {
        Some(0) if word.len() == wanted.len() => 1.0,
        Some(0) if wanted.len() > 2 => 0.5,
        Some(_) if wanted.len() > 3 => 0.25,
        _ => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGES: [(&str, &str); 2] = [
        (
            "/docs/apps",
            "# Apps\n\nA secret `<b>`.\n\n## Health\n\n| a | b |\n|---|---|\n| `healthChecks` | [ask](x.md) |\n",
        ),
        ("/docs/secrets", "# Secrets\n\n```sh\nput secret\n```\n"),
    ];

    fn index() -> SearchIndex {
        SearchIndex::new(&PAGES.map(|(url, text)| (url.to_owned(), text)))
    }

    fn found(index: &SearchIndex, text: &str) -> Vec<String> {
        let wanted: Vec<String> = words(text).collect();
        index.find(&wanted).into_iter().map(|section| section.url.clone()).collect()
    }

    #[test]
    fn sections_are_found_by_words_in_headings_first() {
        for (text, sections) in [
            ("Secrets", vec!["/docs/secrets#secrets", "/docs/apps#apps"]),
            ("checks", vec!["/docs/apps#health"]),
            ("HEALTH ask", vec!["/docs/apps#health"]),
            ("x", vec![]),
            ("", vec![]),
        ] {
            assert_eq!(found(&index(), text), sections, "{text}");
        }
    }

    #[test]
    fn questions_of_users_lead_to_the_section_with_the_answer() {
        for (text, section) in [
            ("backup", "/docs/backup#create-a-backup"),
            ("how do I restore a cluster", "/docs/outage#restore-from-a-state-file"),
            ("rolling upgrade", "/docs/upgrades#rolling-upgrade"),
            ("docker compose", "/docs/projects#deploy-a-compose-project"),
            ("OOM", "/docs/apps#out-of-memory"),
            ("Memory limit exceeded", "/docs/apps#out-of-memory"),
            ("clusterctl exec", "/docs/commands#clusterctl-exec"),
            ("cron schedule", "/docs/fields#schedule"),
        ] {
            let sections = found(&INDEX, text);
            assert!(sections.iter().take(3).any(|found| found == section), "{text}: {sections:?}");
        }
    }

    #[test]
    fn the_usual_terms_find_their_page_first() {
        for (text, page) in [
            ("environment variable", "/docs/apps#"),
            ("troubleshooting", "/docs/troubleshooting#"),
            ("rollback", "/docs/deployments#"),
            ("backup", "/docs/backup#"),
            ("service discovery", "/docs/networking#"),
            ("permissions", "/docs/access-control#"),
            ("alert", "/docs/monitoring#"),
            ("CI", "/docs/production#"),
            ("redirect", "/docs/load-balancing#"),
            ("password", "/docs/load-balancing#"),
            ("database", "/docs/databases#"),
            ("sbatch", "/docs/slurm#"),
        ] {
            let sections = found(&INDEX, text);
            assert!(sections.first().is_some_and(|first| first.starts_with(page)), "{text}: {sections:?}");
        }
    }

    #[test]
    fn an_excerpt_has_the_words_marked_and_everything_escaped() {
        let excerpt =
            |section: usize, text: &str| index().sections[section].excerpt(&words(text).collect::<Vec<_>>());
        assert_eq!(excerpt(0, "secrets"), "A <mark>secret</mark> &lt;b>.");
        assert_eq!(excerpt(1, "check"), "a, b, <mark>healthChecks</mark>, ask,");
        let long = "word ".repeat(100) + "one " + &"word ".repeat(100) + "one two " + &"word ".repeat(100);
        let section = PageSection { text: long.leak(), ..index().sections.remove(0) };
        let excerpt = section.excerpt(&["two".to_owned(), "one".to_owned()]);
        assert!(excerpt.contains("<mark>one</mark> <mark>two</mark>"), "{excerpt}");
        assert!(excerpt.starts_with("... ") && excerpt.ends_with("..."), "{excerpt}");
        assert_eq!(excerpt.split_whitespace().count(), EXCERPT_PARTS + 2);
    }

    #[test]
    fn a_page_of_results_has_the_best_sections_and_the_query_as_text() {
        let html = results("the app is not a task of that page on an agent").html;
        assert_eq!(html.matches("<li>").count(), SHOWN_MAX);
        assert!(html.len() < 30_000, "{} bytes", html.len());
        assert!(results("<script>qqq").html.contains("<strong>&lt;script>qqq</strong>"));
        assert!(results(" - ").html.contains("Write words"));
        let misspelt = results("rolback").html;
        assert!(misspelt.contains("Did you mean <a href=\"/docs/search?q=rollback\">"), "{misspelt}");
    }
}
