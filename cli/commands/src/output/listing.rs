//! Shows the result of a verb that only reads: once, or again and again (`--watch`).

use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{anyhow, bail};
use client::{ClientError, MasterClient};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::args::{Output, RED};
use crate::output::table::{paint, print_json};
use crate::output::terminal;

/// Interval at which a watched listing is drawn anew.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// What a verb shows.
pub enum Listing {
    /// Lines for people.
    Lines(Vec<String>),
    /// JSON for programs.
    Json(Value),
    /// What is known although the request has failed.
    Incomplete(Box<Self>, anyhow::Error),
}

impl Listing {
    /// Returns an answer as it is for programs, or the lines that `format` makes of it.
    pub fn of<T: DeserializeOwned + Default>(
        output: Output,
        answer: Value,
        format: impl FnOnce(T) -> Vec<String>,
    ) -> anyhow::Result<Self> {
        Ok(match output {
            Output::Json => Self::Json(answer),
            Output::Table => Self::Lines(format(parse(&answer)?)),
        })
    }

    /// Prints the listing once. Fails if the listing is incomplete.
    pub fn print(self) -> anyhow::Result<()> {
        match self {
            Self::Lines(lines) => lines.iter().for_each(|line| terminal::print(line)),
            Self::Json(value) => print_json(&value)?,
            Self::Incomplete(known, error) => {
                known.print()?;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the lines that are drawn on a terminal.
    fn into_lines(self) -> Vec<String> {
        match self {
            Self::Lines(lines) => lines,
            Self::Json(value) => vec![value.to_string()],
            Self::Incomplete(known, error) => {
                let mut lines = known.into_lines();
                lines.push(format!("error: {error:#}"));
                lines
            }
        }
    }
}

/// Reads the type of an answer that programs get as the master sent it, with the keys that this release does not know.
pub fn parse<T: DeserializeOwned + Default>(answer: &Value) -> Result<T, ClientError> {
    Ok(Option::deserialize(answer)?.unwrap_or_default())
}

/// Takes a field out of an answer.
pub fn take_field(mut answer: Value, name: &str) -> Value {
    answer.as_object_mut().and_then(|fields| fields.remove(name)).unwrap_or_default()
}

/// Reads a listing. Without a leader it is what one master knows, and incomplete.
pub(crate) async fn read_known(
    master: &MasterClient,
    list: &impl AsyncFn() -> anyhow::Result<Listing>,
) -> anyhow::Result<Listing> {
    let error = match list().await {
        Err(error) if matches!(error.downcast_ref(), Some(ClientError::NoLeader(_))) => error,
        listing => return listing,
    };
    let Ok(mut known) = master.read_copies(list).await else { return Err(error) };
    if let Listing::Lines(lines) = &mut known {
        // The error comes below everything, and may be off the screen.
        lines.insert(0, paint(RED, &format!("no leader: this is what {} knew last", master.base_url())));
    }
    let error =
        anyhow!("{error}. The above is what {} knew last, and may have changed since", master.base_url());
    Ok(Listing::Incomplete(Box::new(known), error))
}

/// Shows a listing. With `watch` it is drawn anew until the program is interrupted.
pub async fn show(
    output: Output,
    watch: bool,
    list: impl AsyncFn() -> anyhow::Result<Listing>,
) -> anyhow::Result<()> {
    if !watch {
        return list().await?.print();
    }
    if output == Output::Json || !io::stdout().is_terminal() {
        bail!("--watch draws on a terminal; `clusterctl events` prints a line for each change");
    }
    let mut listing = list().await?;
    loop {
        terminal::redraw(&listing.into_lines());
        tokio::time::sleep(WATCH_INTERVAL).await;
        // The cluster may be without a leader for a moment.
        let nothing = Box::new(Listing::Lines(Vec::new()));
        listing = list().await.unwrap_or_else(|error| Listing::Incomplete(nothing, error));
    }
}
