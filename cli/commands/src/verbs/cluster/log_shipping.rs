//! `clusterctl log-shipping`: shows and sets where agents send logs.

use anyhow::Context;
use api::{LogShippingChange, LogShippingInfo};
use client::{MasterClient, Method};
use serde_json::{Value, json};

use crate::args::{LogShippingVerb, Output};
use crate::host::text_file;
use crate::output::listing::Listing;

const PATH: &str = "/v1/log-shipping";

pub async fn run(master: &MasterClient, output: Output, verb: LogShippingVerb) -> anyhow::Result<()> {
    let settings: Value = match verb {
        LogShippingVerb::Show => master.get(PATH).await?,
        LogShippingVerb::Enable { url, headers } => {
            let text = headers.map(text_file::read).transpose()?.unwrap_or_default();
            let mut change = LogShippingChange { url, ..LogShippingChange::default() };
            for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty()) {
                let (name, value) = line
                    .split_once(':')
                    .with_context(|| format!("line {number} of --headers is not `Name: value`"))?;
                change.headers.insert(name.trim().to_owned(), value.trim().to_owned());
            }
            master.call(Method::PUT, PATH, Some(&json!(change))).await?
        }
        LogShippingVerb::Disable => master.call(Method::DELETE, PATH, None).await?,
    };
    let lines = |LogShippingInfo { host, headers, .. }| {
        let Some(host) = host else { return vec!["logs are not shipped".to_owned()] };
        let headers = if headers.is_empty() { "none".to_owned() } else { headers.join(", ") };
        vec![format!("logs are shipped to {host} (headers: {headers}); `clusterctl status` reports failures")]
    };
    Listing::of(output, settings, lines)?.print()
}
