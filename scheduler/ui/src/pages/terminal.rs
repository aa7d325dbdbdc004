//! The terminal on a task's page. `terminal.js` connects it to `/v1/exec`, which checks the permission and writes the audit entry.

use base::ids::TaskId;
use maud::{Markup, html};

use super::containers;
use crate::context::PageContext;
use crate::route::segment;

/// The emulator's script is not among them: it is large, so it is loaded when a terminal is opened.
pub(super) const TERMINAL_FILES: [&str; 3] = ["xterm.css", "terminal.css", "terminal.js"];

/// Returns nothing for a client that may not run commands. An exited task keeps the section, so that a refresh doesn't remove
/// the output of an open terminal; the style sheet hides it otherwise.
pub(super) fn terminal(context: &PageContext<'_>, id: &TaskId, container_names: &[&str]) -> Markup {
    let url = format!("/v1/exec/{}", segment(id));
    if context.principal.refusal("GET", &url).is_some() {
        return html! {};
    }
    let has_exited = context.state.tasks.get(id).is_none();
    html! {
        section.exited[has_exited] data-key="terminal" data-terminal=(url) aria-labelledby="terminal" {
            h2 #terminal { "Terminal" }
            div.screen data-own hidden {}
            form.row data-own {
                button type="submit" { "Open terminal" }
                (containers::choice(context.query, container_names))
                label { input type="checkbox" name="reader"; " Screen reader mode" }
            }
            div role="status" {
                p #terminal-status data-own {}
                @if has_exited { p { "The task has exited." } }
            }
        }
    }
}
