//! Bounds what the agents with one key have in the replicated log at once. Each change waits for those before it, and with a
//! stolen key thousands of agents could report at the same time.

use std::collections::HashMap;
use std::sync::Arc;

use base::ids::KeyId;
use parking_lot::Mutex;
use state::{Command, Outcome};
use tokio::sync::Semaphore;

use crate::context::{CommandError, MasterContext};
use crate::limits::AGENT_CONNECTIONS_MAX;

/// Bytes of the commands that the agents with one key have in the log at once. They fill two entries, so that a process with a
/// thousand simulated agents can have one written while the next one is gathered.
const KEY_BYTES_MAX: usize = 1 << 20;

/// What each key has left of [`KEY_BYTES_MAX`].
#[derive(Debug, Default)]
pub(super) struct LogShares(Mutex<HashMap<KeyId, Arc<Semaphore>>>);

impl LogShares {
    /// Proposes a command of an agent, once those of other agents with its key leave room for it. Without TLS an agent has no
    /// key, and does not wait.
    pub(super) async fn propose(
        &self,
        cluster: &Arc<MasterContext>,
        key: Option<KeyId>,
        command: Command,
    ) -> Result<Outcome, CommandError> {
        let Some(key) = key else { return cluster.propose(command).await };
        let bytes = command.size().unwrap_or(KEY_BYTES_MAX);
        let room = self.share(key).acquire_many_owned(bytes.min(KEY_BYTES_MAX) as u32).await;
        let room = room.map_err(|_| CommandError::Closed)?;
        let cluster = cluster.clone();
        // A task of its own, since the command is in the log also if its agent has gone.
        let proposed = system::tasks::spawn(async move {
            let outcome = cluster.propose(command).await;
            drop(room);
            outcome
        });
        proposed.await.unwrap_or(Err(CommandError::Closed))
    }

    fn share(&self, key: KeyId) -> Arc<Semaphore> {
        let mut shares = self.0.lock();
        // Some of so many keys are no longer in use.
        if shares.len() > AGENT_CONNECTIONS_MAX {
            shares.retain(|_, share| Arc::strong_count(share) > 1);
        }
        shares.entry(key).or_insert_with(|| Arc::new(Semaphore::new(KEY_BYTES_MAX))).clone()
    }
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;

    use super::*;
    use crate::context::options::MasterOptions;

    #[tokio::test]
    async fn commands_of_agents_with_one_key_wait_for_each_other_and_those_of_others_do_not() {
        let (master, mut receivers) = MasterContext::new(MasterOptions::on_free_ports("m1"));
        let shares = Arc::new(LogShares::default());
        let command = |name: &str| Command::ForgetAgent { id: AgentId::new(name.repeat(KEY_BYTES_MAX)) };
        let propose = |key: u8, name: &str| {
            let (shares, master, command) = (shares.clone(), master.clone(), command(name));
            tokio::spawn(async move { shares.propose(&master, Some(KeyId([key; 16])), command).await })
        };
        let gone = propose(1, "a");
        let in_log = receivers.commands.recv().await.unwrap();
        gone.abort();
        let _waiting = propose(1, "b");
        let _other = propose(2, "c");
        assert!(receivers.commands.recv().await.unwrap().command == command("c"));
        in_log.outcome_sender.send(Ok(Outcome::Done)).unwrap();
        assert!(receivers.commands.recv().await.unwrap().command == command("b"));
    }
}
