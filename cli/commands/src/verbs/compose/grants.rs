//! Grants what a project needs of an administrator, or words the command that does.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use anyhow::anyhow;
use api::{CallerInfo, CallerRole};
use client::{MasterClient, Method};
use serde_json::{Value, json};
use spec::{Grant, MissingGrant};

use super::local;
use crate::args::UpArgs;
use crate::lookups::cluster::policy_path;
use crate::lookups::network::after_setup;
use crate::output::question::confirm;
use crate::output::terminal;

/// All that keeps a project from being deployed, if an administrator can grant all of it.
pub struct Needs {
    pub network: bool,
    pub grants: Vec<MissingGrant>,
}

impl Needs {
    /// Grants them if the caller may and wants to. `reasons` say which service needs what.
    pub async fn grant(
        &self,
        master: &MasterClient,
        reasons: &[String],
        args: &UpArgs,
    ) -> anyhow::Result<()> {
        let caller: CallerInfo = master.get("/v1/whoami").await?;
        let commands = self.commands(&caller.group);
        let command = commands.join(" && ");
        if caller.role() != CallerRole::Admin || args.plan {
            return Err(local::refusal(reasons, &commands));
        }
        if !args.grant {
            let refusal = local::refusal(reasons, &commands);
            let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
            if !can_ask || !confirm(&format!("Run `{command}` and continue? [y/N]")).await? {
                return Err(anyhow!("{refusal}, or with `clusterctl compose up --grant`"));
            }
        }
        if self.network {
            master.execute(Method::POST, "/v1/network/enable", None).await?;
            after_setup(master).await?;
        }
        for MissingGrant { group, grant } in &self.grants {
            master.execute(Method::PATCH, &policy_path(group), Some(&policy_change(grant))).await?;
        }
        terminal::print_error(&format!("granted: {command}"));
        Ok(())
    }

    /// A token for a pattern of groups asks for the whole pattern, so that one grant serves all of its previews.
    fn commands(&self, token_group: &str) -> Vec<String> {
        let groups: BTreeSet<&str> = self.grants.iter().map(|missing| missing.group.as_str()).collect();
        let policies = groups.into_iter().map(|group| {
            let grants = self.grants.iter().filter(|missing| missing.group == group);
            let options: Vec<String> = grants.map(|missing| missing.grant.to_string()).collect();
            let group = if token_group.ends_with('*') { token_group } else { group };
            format!("clusterctl policies set {} {}", system::shell::quote(group), options.join(" "))
        });
        self.network.then(|| "clusterctl network enable".to_owned()).into_iter().chain(policies).collect()
    }
}

/// Returns the change that adds a grant to what a group has.
fn policy_change(grant: &Grant) -> Value {
    let grant = json!(grant);
    let value = match &grant["value"] {
        Value::Null => json!(true),
        Value::String(entry) => json!({"add": [entry]}),
        number => number.clone(),
    };
    json!({grant["field"].as_str().unwrap_or_default(): value})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_become_one_command_and_add_to_the_policy() {
        let grants = [Grant::HostPaths("/srv/it's `x`".into()), Grant::AllowPrivileged];
        assert_eq!(
            grants.each_ref().map(policy_change),
            [json!({"hostPaths": {"add": ["/srv/it's `x`"]}}), json!({"allowPrivileged": true})]
        );
        let needs = Needs {
            network: true,
            grants: grants.map(|grant| MissingGrant { group: "/a-1".into(), grant }).into(),
        };
        let policy = r"clusterctl policies set /a-1 --host-path '/srv/it'\''s `x`' --privileged yes";
        assert_eq!(needs.commands("/"), ["clusterctl network enable", policy]);
        assert_eq!(needs.commands("/a-*")[1], policy.replace("/a-1", "'/a-*'"));
    }
}
