//! Tests of notification channels, silences and past problems.

use std::sync::Arc;

use base::ids::GroupId;

use crate::model::{Alert, AlertChanges, AlertCommand, Channel, Command, Outcome};
use crate::testing::cluster::TestState;

fn fired(subject: &str) -> AlertChanges {
    let alert = Alert {
        key: subject.into(),
        subject: subject.into(),
        reason: "/db has its port".into(),
        ..Alert::default()
    };
    AlertChanges { fired: vec![alert.into()], resolved: Vec::new() }
}

/// Leaves one record of each kind in the state.
pub(super) fn use_alerts(test: &mut TestState) {
    for command in [
        AlertCommand::AddChannel {
            name: "ops".into(),
            channel: Arc::new(Channel { subject: "/".into(), ..Channel::default() }),
        },
        AlertCommand::Delivered { name: "ops".into(), id: 0, number: 1, changes: fired("/db") },
        AlertCommand::SetFailure { name: "ops".into(), id: 0, failure: Some("no answer".into()) },
        AlertCommand::Silence { subject: "/db".into(), seconds: 60 },
        AlertCommand::Record(fired("/db")),
        AlertCommand::Heartbeat,
    ] {
        assert_eq!(test.run(Command::Alert(command)), Outcome::Done);
    }
}

#[test]
fn a_group_sees_its_latest_problems_and_nothing_of_others() {
    let mut test = TestState::new(0);
    use_alerts(&mut test);
    for _ in 0..15 {
        let end = AlertChanges { fired: Vec::new(), resolved: fired("/shop/web").fired };
        test.run(Command::Alert(AlertCommand::Record(fired("/shop/web"))));
        test.run(Command::Alert(AlertCommand::Record(end)));
    }
    let visible = test.state.visible_in(&GroupId::parse("/shop").unwrap()).alerting;
    assert_eq!(visible.incidents["/shop/web"].len(), 10);
    assert!(!format!("{visible:?}").contains("/db"), "{visible:?}");
}
