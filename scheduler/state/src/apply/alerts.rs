//! Changes notification channels and silences, and records deliveries and problems.

use std::sync::Arc;

use base::time::Timestamp;
use mutants::Mutant;

use crate::limits::{ALERTS_MAX, CHANNELS_MAX, SILENCES_MAX};
use crate::model::{
    AlertChanges, AlertCommand, AlertRefusal, Alerting, Channel, INCIDENT_DELAY_SECONDS, Incident, Outcome,
    RefusalReason, Silence,
};

/// Problems that are kept of each path, unless more are open.
const INCIDENTS_KEPT: usize = 10;

impl Alerting {
    pub(super) fn apply(&mut self, command: AlertCommand, now: Timestamp) -> Result<Outcome, RefusalReason> {
        match command {
            AlertCommand::AddChannel { name, .. } if self.channels.contains_key(&name) => {
                return Err(AlertRefusal::ChannelExists(name).into());
            }
            AlertCommand::AddChannel { .. } if self.channels.len() >= CHANNELS_MAX => {
                return Err(AlertRefusal::TooManyChannels.into());
            }
            AlertCommand::AddChannel { name, channel } => drop(self.channels.insert(name, channel)),
            AlertCommand::RemoveChannel { name } => drop(self.channels.remove(&name)),
            AlertCommand::Silence { subject, seconds } => {
                let all =
                    self.silences.update(subject, Silence { expires_at: now.plus_seconds(seconds.into()) });
                let active: Vec<_> =
                    all.into_iter().filter(|(_, silence)| silence.expires_at > now).collect();
                if active.len() > SILENCES_MAX {
                    return Err(AlertRefusal::TooManySilences.into());
                }
                self.silences = active.into_iter().collect();
            }
            AlertCommand::Delivered { name, id, number, changes } => {
                if let Some(channel) =
                    self.channel_mut(&name, id).filter(|channel| channel.delivered + 1 == number)
                {
                    channel.firing.retain(|alert| changes.all().all(|changed| changed.key != alert.key));
                    channel.firing.extend(changes.fired);
                    channel.delivered = number;
                }
            }
            AlertCommand::SetFailure { name, id, failure } => {
                if let Some(channel) = self.channel_mut(&name, id) {
                    channel.failure = failure;
                }
            }
            AlertCommand::Record(changes) => self.record(&changes, now),
            AlertCommand::Heartbeat => {}
        }
        Ok(Outcome::Done)
    }

    fn channel_mut(&mut self, name: &str, id: u64) -> Option<&mut Channel> {
        let channel = self.channels.get_mut(name)?;
        (channel.id == id || mutants::is_enabled(Mutant::ConfuseChannels)).then(|| Arc::make_mut(channel))
    }

    fn record(&mut self, changes: &AlertChanges, now: Timestamp) {
        let at = Timestamp::from_millis(now.millis().saturating_sub(INCIDENT_DELAY_SECONDS * 1000));
        for alert in changes.all() {
            let own = Arc::make_mut(self.incidents.entry(alert.subject.clone()).or_default());
            let open = own
                .iter_mut()
                .find(|incident| incident.alert.key == alert.key && incident.ended_at.is_none());
            match (open, changes.fired.contains(alert)) {
                (Some(open), true) => open.alert = alert.clone(),
                (Some(open), false) => open.ended_at = Some(at.max(open.began_at)),
                (None, true) => own.push(Incident { alert: alert.clone(), began_at: at, ended_at: None }),
                (None, false) => {}
            }
            if own.len() > INCIDENTS_KEPT
                && let Some(oldest) = own.iter().position(|incident| incident.ended_at.is_some())
            {
                own.remove(oldest);
            }
        }
        let last_end = |own: &[Incident]| own.iter().map(|incident| incident.ended_at.unwrap_or(now)).max();
        while self.incidents.len() > ALERTS_MAX
            && let Some(path) =
                self.incidents.iter().min_by_key(|(_, own)| last_end(own)).map(|(path, _)| path.clone())
        {
            self.incidents.remove(&path);
        }
    }
}
