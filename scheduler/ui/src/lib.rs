//! The pages of the web UI at `/ui`: pure functions of the state, what the leader has measured, and the query. Each is
//! whole HTML, so it can be read without a script and its address can be sent to others. `rest::pages` serves them.
//!
//! Filters, orders and pages of lists are parts of the query, so a browser never holds the whole cluster. The script of all
//! pages (`ui.js`) asks for the page again when something on it has changed, and puts the differences into place; a worker
//! (`changes.js`) hears of changes for all tabs. Some pages load other scripts after it: `output.js` shows logs and the output
//! of commands, `editor.js` checks and sends documents, `form.js` writes one from a form, and `charts.js` draws with uPlot.
//! Changes are sent to the REST API (`parts::action`): the UI can do nothing
//! that another client could not do.
//!
//! `pages` has the pages, `parts` their frame and what they share, and `route` their addresses. [`Viewer`] says
//! what the client may see and do.
//!
//! Any master renders pages from its own state, and asks the leader only for usage, wait reasons and queue positions.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod context;
mod pages;
mod parts;
mod route;
#[cfg(test)]
mod tests;
mod topics;

pub use context::{PageContext, ShownOptions, StateFreshness, Viewer};
pub use pages::backup_list::{BackupCatalog, backup_list};
pub use pages::log_view::LOG_TASKS_MAX;
pub use pages::requests::{REQUESTS_SHOWN, request_details, request_list, request_refusal};
pub use pages::sign_in::SignInPage;
pub use pages::{agents_with_shown_tasks, render};
pub use parts::assets::{asset, asset_url};
pub use parts::charts::{TaskLimits, load_charts, usage_charts};
pub use parts::layout::Page;
pub use route::PageRoute;
pub use topics::Topics;
