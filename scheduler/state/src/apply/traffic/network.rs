//! Enables and disables the cluster network, and assigns its subnets and addresses.

use std::sync::Arc;

use crate::apply::ApplyContext;
use crate::model::{ClusterNetwork, NetworkCommand, NetworkRefusal, Outcome, RefusalReason};

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_network_command(
        &mut self,
        command: NetworkCommand,
    ) -> Result<Outcome, RefusalReason> {
        let was_enabled = self.state.network.is_some();
        let outcome = self.change_network(command);
        // The firewall lets the pool in.
        if self.state.network.is_some() != was_enabled {
            self.emit(crate::Event::OpeningsChanged);
        }
        outcome
    }

    fn change_network(&mut self, command: NetworkCommand) -> Result<Outcome, RefusalReason> {
        match (command, &mut self.state.network) {
            (NetworkCommand::Enable(settings), Some(network)) if network.settings.pool != settings.pool => {
                return Err(NetworkRefusal::OtherPool(network.settings.pool).into());
            }
            (NetworkCommand::Enable(settings), Some(network)) => Arc::make_mut(network).settings = settings,
            (NetworkCommand::Enable(settings), network) => {
                *network = Some(Arc::new(ClusterNetwork::new(settings)))
            }
            (NetworkCommand::Disable, Some(network)) => {
                if let Some(task) = self.state.tasks.values().find(|task| network.address_of(task).is_some())
                {
                    return Err(NetworkRefusal::InUse(task.id.instance.owner.to_string()).into());
                }
                self.state.network = None;
            }
            (NetworkCommand::Update(update), Some(network)) => Arc::make_mut(network).update(update),
            (NetworkCommand::Disable | NetworkCommand::Update(_), None) => {}
        }
        Ok(Outcome::Done)
    }
}
