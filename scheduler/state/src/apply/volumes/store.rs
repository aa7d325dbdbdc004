//! Applies changes of the store, and checks the trees that definitions name.

use std::sync::Arc;

use base::ids::{AgentId, TreeId, TreeKey};
use base::time::Timestamp;
use spec::{Violation, Violations};

use crate::apply::ApplyContext;
use crate::model::{
    BackupRecovery, ImageTag, Outcome, PushedImage, RefusalReason, SaveTree, SavedFiles, StoreCommand,
    StoreRefusal, TREE_COPIES, TreeRecord,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_store_command(
        &mut self,
        command: StoreCommand,
    ) -> Result<Outcome, RefusalReason> {
        match command {
            StoreCommand::Add { key, bytes, holders } => {
                self.state.store.check_new_tree(&key, &self.token_group())?;
                let new = || Arc::new(TreeRecord { bytes, ..TreeRecord::default() });
                self.state.store.trees.entry(key.clone()).or_insert_with(new);
                self.set_holders(&key, holders);
                self.use_tree(&key);
            }
            StoreCommand::SetHolders { key, checked_at, holders } => {
                if self.state.store.trees.get(&key).is_some_and(|record| record.checked_at == checked_at) {
                    self.set_holders(&key, holders);
                }
            }
            StoreCommand::Doubt { key } => {
                if let Some(record) = self.state.store.trees.get_mut(&key) {
                    Arc::make_mut(record).checked_at = Timestamp::default();
                }
            }
            StoreCommand::Forget { trees } => {
                for (key, used_at) in trees {
                    if self.state.store.trees.get(&key).is_some_and(|record| record.used_at == used_at)
                        || mutants::is_enabled(mutants::Mutant::CollectUsedTree)
                    {
                        self.state.store.trees.remove(&key);
                    }
                }
            }
            StoreCommand::TagImage { tag, tree, image_id } => self.tag_image(tag, tree, image_id, None)?,
            StoreCommand::TagContent { tag, tree, image_id, content_id } => {
                let tree = self.state.store.tree_with_content(&tag, &content_id).unwrap_or(tree);
                self.tag_image(tag, tree, image_id, Some(content_id))?;
            }
            // The answer to an earlier attempt was lost.
            StoreCommand::Save(save) if self.state.store.trees.contains_key(&save.key) => {}
            StoreCommand::Save(save) => self.save_tree(*save)?,
            StoreCommand::SaveFailed(failure) => {
                if let Some(run) = failure.task.run().and_then(|run| self.state.runs.get_mut(run)) {
                    Arc::make_mut(run).info.save_failure = Some(failure);
                }
            }
            StoreCommand::DeleteSaved { run, .. } if self.state.runs.contains_key(&run) => {
                return Err(StoreRefusal::RunActive(run).into());
            }
            StoreCommand::DeleteSaved { group, run } => {
                let trees: Vec<TreeId> =
                    self.state.saved_of_run(&run).iter().map(|(key, ..)| key.tree).collect();
                for tree in trees {
                    self.state.store.trees.remove(&TreeKey { group: group.clone(), tree });
                }
            }
            StoreCommand::RemoveImage { tag } => {
                if self.state.store.images.remove(&tag).is_none() {
                    return Err(StoreRefusal::NoImage(tag).into());
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// Has the leader fetch uploads from the latest backup, if an agent that is gone has left some without a copy.
    pub(in crate::apply) fn restore_uploads_of(&mut self, agent: &AgentId) {
        let state = &mut *self.state;
        // The restore of a whole cluster has named its snapshot.
        if state.follows(OldRule::VolumesGoWithAgent) || state.is_of_lost_cluster(agent) {
            return;
        }
        let has_left_any =
            state.unavailable_uploads().any(|(_, record)| record.keepers().any(|keeper| keeper == agent));
        if has_left_any
            && let Some(backups) = &mut state.backups
            && !backups.settings.is_off
        {
            Arc::make_mut(backups).recovery.uploads.get_or_insert_with(|| BackupRecovery::LATEST.to_owned());
        }
    }

    /// Forgets the results and checkpoints that are lost with an agent, so that their runs can start again.
    pub(in crate::apply) fn forget_saved_trees_of(&mut self, agent: &AgentId) {
        let lost = self.state.saved_trees_lost_with(agent);
        for key in Vec::from_iter(lost.into_iter().map(|(key, _)| key.clone())) {
            self.state.store.trees.remove(&key);
        }
    }

    fn save_tree(&mut self, save: SaveTree) -> Result<(), RefusalReason> {
        let replaced =
            self.state.check_save(&save)?.map(|(key, _, files)| (key.clone(), files.tasks.clone()));
        let SaveTree { key, bytes, holders, mut files, .. } = save;
        self.leave_out_overtaken(&mut files);
        let latest = self.state.superseded_by(&files).map(|(key, _, before)| (key.clone(), before.clone()));
        if files.is_checkpoint && !self.state.follows(OldRule::UnorderedCheckpoints) {
            files.generation =
                latest.as_ref().map_or(1, |(_, before)| before.generation.max(1).saturating_add(1));
        }
        if let Some((key, before)) = latest {
            Arc::make_mut(&mut self.state.store.trees[&key]).saved =
                Some(SavedFiles { is_previous: true, ..before }.into());
        }
        if let Some((key, tasks)) = replaced {
            self.state.store.trees.remove(&key);
            files.tasks.extend(tasks.into_iter().filter(|_| !files.is_checkpoint));
        }
        if files.is_checkpoint
            && let Some(run) = self.state.runs.get_mut(&files.run)
        {
            let failure = &mut Arc::make_mut(run).info.save_failure;
            failure.take_if(|failure| {
                failure.is_checkpoint && failure.task.instance.uuid == files.tasks[0].instance
            });
        }
        let record = TreeRecord { bytes, saved: Some(Arc::new(files)), ..TreeRecord::default() };
        self.state.store.trees.insert(key.clone(), Arc::new(record));
        self.set_holders(&key, holders);
        self.use_tree(&key);
        Ok(())
    }

    pub(in crate::apply) fn tag_image(
        &mut self,
        tag: ImageTag,
        tree: TreeId,
        image_id: String,
        content_id: Option<String>,
    ) -> Result<(), RefusalReason> {
        let key = TreeKey { group: tag.group.clone(), tree };
        if !self.state.store.trees.contains_key(&key) {
            return Err(StoreRefusal::NoTree(key).into());
        }
        self.state.store.check_new_tag(&tag, &self.token_group())?;
        self.use_tree(&key);
        let image = PushedImage { tree, image_id, pushed_at: self.state.now, content_id };
        self.state.store.images.insert(tag, Arc::new(image));
        Ok(())
    }

    fn set_holders(&mut self, key: &TreeKey, holders: Vec<AgentId>) {
        let state = &mut *self.state;
        let Some(record) = state.store.trees.get_mut(key).map(Arc::make_mut) else { return };
        let is_kept = |id: &&AgentId| {
            holders.len() < TREE_COPIES && !holders.contains(id) && state.agents.contains_key(*id)
        };
        record.former_holders = record.keepers().filter(is_kept).cloned().collect();
        (record.holders, record.checked_at) = (holders, state.now);
    }

    /// Returns the records of the trees that the definition of the app or job at `path` names.
    pub(in crate::apply) fn find_trees(
        &self,
        path: &str,
        trees: impl Iterator<Item = TreeId>,
    ) -> Result<Vec<TreeKey>, RefusalReason> {
        let (mut keys, mut unknown) = (Vec::new(), Vec::new());
        for tree in trees {
            match self.state.store.tree_for(path, tree) {
                Some((key, _)) => keys.push(key.clone()),
                None => unknown.push(Violation::new(
                    "/files",
                    format!("the tree {tree} was not uploaded for {path}, or was unused and is deleted: upload it again"),
                )),
            }
        }
        Violations::check(unknown).map(|()| keys).map_err(RefusalReason::Invalid)
    }

    /// Records a use. The leader may have found the tree unused a moment ago, so the time has to change.
    pub(in crate::apply) fn use_tree(&mut self, key: &TreeKey) {
        if let Some(record) = self.state.store.trees.get_mut(key).map(Arc::make_mut) {
            record.used_at = self.state.now.max(record.used_at.plus_millis(1));
        }
    }
}
