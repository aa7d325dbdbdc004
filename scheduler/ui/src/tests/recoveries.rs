//! Tests of the remedies for a volume whose machine is lost.

use diagnosis::problems::ProblemCause;
use spec::backups::BackupSubject;
use state::testing::cluster::{TestState, info_with_disk, resident};
use state::{BackupCommand, BackupResult, BackupSettings, Command};
use views::json::cluster_status::all_problems;

use super::*;

#[test]
fn every_page_offers_the_restore_that_status_prints_also_while_backups_are_off() {
    let mut test = TestState::new(0);
    let register = |test: &mut TestState| {
        let info = spec::wire::AgentInfo { version: "simulated".to_owned(), ..info_with_disk() };
        test.run(Command::RegisterAgent { id: None, info });
    };
    register(&mut test);
    test.run_app(resident(json!({"instances": 1})));
    register(&mut test);
    let claim = test.state.volumes.values().next().unwrap().clone();
    let enable = |is_off| {
        let settings = BackupSettings { is_off, ..BackupSettings::default() };
        Command::Backup(BackupCommand::Enable(Box::new(settings)))
    };
    test.run(enable(false));
    let result = BackupResult::Succeeded { began_at: test.state.now, bytes: 1 };
    let subject = BackupSubject::Volume(claim.key());
    test.run(Command::Backup(BackupCommand::Finish {
        repository: String::new(),
        subject,
        served: 1,
        result,
    }));
    test.run(enable(true));
    assert!(!page(&test.state, "/ui/volumes").contains("backups restore"));

    test.run(Command::MarkAgentLost { id: claim.agent.clone() });
    let command =
        format!("clusterctl backups restore {} --to {}", state::short_task(&claim.task), test.agent(1));
    let problems =
        all_problems(&test.state, &MeasuredAgents::default(), None, Exposure::default(), test.state.now);
    let problem = problems.iter().find(|problem| problem.cause == ProblemCause::DataAway).unwrap();
    assert!(problem.text(&test.state).contains(&format!("`{command}`")), "{problem:?}");
    for address in ["/ui", "/ui/app/db", "/ui/volumes", "/ui/backups"] {
        let html = page(&test.state, address);
        assert!(html.contains(&format!("<code>{command}</code></p><button")), "{address}: {html}");
        assert!(html.contains("It replaces the data of /db (instance "), "{address}: {html}");
    }
}
