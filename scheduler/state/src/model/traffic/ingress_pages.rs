//! Maintenance and error pages. They are no part of a definition, so deployments and rollbacks leave them as they are.

use std::sync::Arc;

use base::ids::{AppId, GroupId};
use ipnet::IpNet;
use routes::PageKind;
use serde::{Deserialize, Serialize};
use spec::{Violation, Violations};

use crate::limits::INGRESS_PAGES_MAX;
use crate::model::{Outcome, RefusalReason, State};

/// A page that the ingresses show for an app, or for all apps of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressPage {
    /// `None` for the usual one.
    pub html: Option<String>,
    /// The clients that maintenance lets through.
    pub allow: Vec<IpNet>,
}

impl State {
    /// Returns the innermost maintenance that covers an app, and what it is set for.
    pub fn maintenance_of(&self, app: &AppId) -> Option<(GroupId, &IngressPage)> {
        if self.ingress_pages.is_empty() {
            return None;
        }
        let find = |id: GroupId| Some((id.clone(), &**self.ingress_pages.get(&(id, PageKind::Maintenance))?));
        GroupId::with_path_of(app).enclosing().find_map(find)
    }

    pub(crate) fn set_ingress_page(
        &mut self,
        id: GroupId,
        kind: PageKind,
        page: Option<Arc<IngressPage>>,
    ) -> Result<Outcome, RefusalReason> {
        let key = (id, kind);
        let is_new = page.is_some() && !self.ingress_pages.contains_key(&key);
        let excess = (is_new && self.ingress_pages.len() >= INGRESS_PAGES_MAX).then(|| {
            Violation::new(
                "/",
                format!("there are {INGRESS_PAGES_MAX} pages already: `clusterctl routes` lists them"),
            )
        });
        Violations::check(Vec::from_iter(excess)).map_err(RefusalReason::Invalid)?;
        match page {
            Some(page) => self.ingress_pages.insert(key, page),
            None => self.ingress_pages.remove(&key),
        };
        Ok(Outcome::Done)
    }
}
