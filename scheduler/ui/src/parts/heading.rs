//! The top of a page: its name, state and actions in one row, and then its tabs.

use maud::{Markup, html};

/// The top of a page. Parts that are empty are left out.
#[derive(Default)]
pub(crate) struct Masthead {
    /// Links to what the page belongs to.
    pub crumb: Markup,
    pub name: Markup,
    /// What stands beside the name: badges, and an address.
    pub state: Markup,
    /// Buttons at the end of the row. Those that come and go are the first, so that the others keep their places.
    pub tools: Markup,
    /// What follows the row.
    pub below: Markup,
}

impl Masthead {
    /// Creates one that has only a name.
    pub fn named(name: &str) -> Self {
        Self { name: html! { (name) }, ..Self::default() }
    }

    /// Adds the buttons.
    pub(crate) fn with_tools(self, tools: Markup) -> Self {
        Self { tools, ..self }
    }
}

impl maud::Render for Masthead {
    fn render(&self) -> Markup {
        html! {
            header data-key="title" {
                @if !self.crumb.0.is_empty() { p.crumb { (self.crumb) } }
                div.row {
                    h1 { (self.name) }
                    (self.state)
                    @if !self.tools.0.is_empty() { div.tools data-key="tools" { (self.tools) } }
                }
                (self.below)
            }
        }
    }
}

/// Returns tabs, each a name, an address and whether it is the one that is shown.
pub(crate) fn tabs<'a>(tabs: impl IntoIterator<Item = (&'a str, String, bool)>) -> Markup {
    html! {
        nav.tabs aria-label="Tabs" {
            @for (name, url, is_shown) in tabs { a href=(url) aria-current=[is_shown.then_some("page")] { (name) } }
        }
    }
}
