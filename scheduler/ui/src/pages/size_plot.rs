//! Plots the size of an elastic run over time.

use base::time::Timestamp;
use maud::{Markup, html};
use state::RunInfo;

use crate::parts::elements::age;

const WIDTH: u64 = 1_000;
/// Number of sizes that the text beside the plot names.
const SIZES_NAMED: usize = 12;

/// Returns the plot up to `until`; nothing for a run that is not elastic or has not started.
pub(super) fn size_plot(info: &RunInfo, until: Timestamp) -> Markup {
    let Some(first) = info.sizes.front() else { return html! {} };
    let height = info.sizes.iter().map(|change| change.instances).max().unwrap_or(0).max(1);
    let span = until.millis_since(first.at).max(1);
    let x = |at: Timestamp| (at.millis_since(first.at) * WIDTH / span).min(WIDTH);

    let steps = info.sizes.iter().map(|change| format!("H{}V{}", x(change.at), height - change.instances));
    let outline = format!("M0 {height}{}H{WIDTH}V{height}Z", steps.collect::<String>());

    let skipped = info.sizes.len().saturating_sub(SIZES_NAMED);
    let named = Vec::from_iter(info.sizes.iter().skip(skipped).map(|change| change.instances.to_string()));
    let summary = format!("Instances: {}{}", if skipped > 0 { "…, " } else { "" }, named.join(", "));
    html! {
        figure.sizes {
            svg viewBox={ "0 0 " (WIDTH) " " (height) } preserveAspectRatio="none" role="img" aria-label=(summary) {
                path d=(outline) {}
            }
            figcaption.quiet { (summary) ". The plot spans " (age(first.at, until)) ", and its top is " (height) "." }
        }
    }
}
