//! `x-backup-dump` of a service.

use super::draft::AppDraft;

pub(super) fn read(draft: &mut AppDraft<'_>) {
    let dump = draft.service.get("x-backup-dump");
    match dump.value.as_str() {
        Some(command) if !command.is_empty() => draft.app.backup_dump = dump.text(),
        _ if dump.value.is_null() => {}
        _ => dump.reject("must be a command for the shell, as one string"),
    }
    if !draft.service.get("x-backup").value.is_null() {
        draft
            .service
            .get("x-backup")
            .reject("belongs to an entry of the top-level `volumes`; a service has `x-backup-dump`");
    }
}
