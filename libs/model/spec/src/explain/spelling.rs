//! Updates the commands in refusals. Each master writes a refusal's text into the replicated audit log, so masters of different
//! releases must produce the same one, and it can only be reworded on its way to the reader.

/// What follows `clusterctl` in a refusal, and what people read instead. They are applied in this order.
const SPELLINGS: [(&str, &str); 12] = [
    ("secret ", "secrets "),
    ("token ", "tokens "),
    ("policy ", "policies "),
    ("quota ", "quotas "),
    ("deployments --cancel ", "deployments cancel "),
    ("secrets remove`", "secrets remove NAME`"),
    ("tokens create`", "tokens create ROLE`"),
    ("tokens revoke`", "tokens revoke NAME`"),
    ("images remove`", "images remove IMAGE`"),
    ("volumes cancel`", "volumes cancel VOLUME`"),
    ("volumes use`", "volumes use COPY`"),
    ("kill --wipe`", "kill TASK --wipe`"),
];

/// Returns a refusal with its commands as the help lists them.
pub fn respelt(refusal: &dyn std::fmt::Display) -> String {
    SPELLINGS.iter().fold(refusal.to_string(), |text, (stored, listed)| {
        text.replace(&format!("`clusterctl {stored}"), &format!("`clusterctl {listed}"))
    })
}
