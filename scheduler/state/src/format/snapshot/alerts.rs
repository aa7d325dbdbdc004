//! The records of notification channels, silences and past problems.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::{Alerting, Channel, Incident, Silence};

#[derive(Serialize, Deserialize)]
pub(super) enum AlertRecord {
    Channel(String, Arc<Channel>),
    Silence(String, Silence),
    Incidents(String, Arc<Vec<Incident>>),
}

pub(super) fn records(alerting: Alerting) -> impl Iterator<Item = AlertRecord> + Send {
    let channels = alerting.channels.into_iter().map(|(name, channel)| AlertRecord::Channel(name, channel));
    let silences =
        alerting.silences.into_iter().map(|(subject, silence)| AlertRecord::Silence(subject, silence));
    channels
        .chain(silences)
        .chain(alerting.incidents.into_iter().map(|(path, own)| AlertRecord::Incidents(path, own)))
}

pub(super) fn restore(alerting: &mut Alerting, record: AlertRecord) {
    match record {
        AlertRecord::Channel(name, channel) => drop(alerting.channels.insert(name, channel)),
        AlertRecord::Silence(subject, silence) => drop(alerting.silences.insert(subject, silence)),
        AlertRecord::Incidents(path, own) => drop(alerting.incidents.insert(path, own)),
    }
}
