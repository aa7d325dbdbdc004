//! Starts the stopped containers that a release names, each after the services that it depends on.
//!
//! The release is answered at once, and its outcome stays open until all have started. The list is only in this leader's memory: after
//! an election, containers that are still stopped stay so, the outcome says that, and the next release starts them.

use std::sync::Arc;
use std::time::Duration;

use base::ids::AppId;
use diagnosis::changes::container_starts::{ContainerStarts, StartStep};
use spec::wire::TaskControl;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use transfer::{AgentCall, TransferBody};

use crate::context::ApiContext;

const PAUSE: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(3600);

pub(super) fn begin(api: &Arc<ApiContext>, mut starts: ContainerStarts) {
    let apps = Vec::from_iter(starts.apps().cloned());
    if apps.is_empty() {
        return;
    }
    let api = api.clone();
    let list = api.starting.clone();
    let forget = move |app: &AppId| _ = list.lock().remove(app);
    api.starting.lock().extend(apps.iter().cloned());

    system::tasks::spawn(async move {
        let master = api.cluster.unrestricted();
        let work = async {
            while starts.apps().next().is_some() && master.current_leadership().leading {
                match starts.next_step(&master.state()) {
                    StartStep::Start(task, agent) => {
                        info!(%task, "a release starts a stopped container");
                        let call = AgentCall::Control(task.clone(), TaskControl::Start);
                        if let Err(error) = master.call_agent(&agent, &call, TransferBody::default()).await {
                            warn!(%task, %error, "starting a stopped container failed");
                            starts.give_up(&task);
                        }
                    }
                    StartStep::Done(app) => forget(&app),
                    StartStep::Wait => sleep(PAUSE).await,
                }
            }
        };
        let _a_dependency_never_came_up = timeout(PATIENCE, work).await;
        starts.apps().for_each(forget);
    });
}
