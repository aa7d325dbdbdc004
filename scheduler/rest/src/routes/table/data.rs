//! The routes of uploads and volumes.

use super::*;
use crate::handlers::mirrors;

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Uploads, "/v1/trees/{treeId}/manifest", always(Deploy, Visible), &[
        change("PUT", LeaderBarrier, Transfer, &[], "Begins or resumes an upload, and lists the blocks to send.",
            |call| Box::pin(trees::offer(call.api, call.request, call.id)))
            .takes_bytes().query(&[TREE_GROUP]).returns::<api::TreeOffer>(),
    ]),
    Route::new(Uploads, "/v1/trees/{treeId}/blocks", always(Deploy, Visible), &[
        change("POST", LeaderBarrier, Transfer, &[], "Takes blocks of a tree. After a 409, send the manifest again.",
            |call| Box::pin(trees::add_blocks(call.api, call.request, call.id)))
            .takes_bytes().query(&[TREE_GROUP, HOLDER]).with_status(204),
    ]),
    Route::new(Uploads, "/v1/trees/{treeId}/commit", always(Deploy, Visible), &[
        change("POST", LeaderBarrier, Transfer, &[], "Answers when the tree is on its holders' disks. After a 409, send the manifest again.",
            |call| Box::pin(trees::commit(call.api, call.request, call.id)))
            .query(&[TREE_GROUP, HOLDER]).returns::<api::StoredTree>(),
    ]),
    Route::new(Uploads, "/v1/image-lookups/{appId}", OF_APP, &[
        change("POST", LeaderBarrier, Transfer, &[], "Has agents pull and describe an image for an app, which need not exist.",
            |call| Box::pin(crate::handlers::image_lookups::resolve(call.api, call.request, call.id)))
            .returns::<api::ResolvedImage>().query(&[
                Field("image", Text, "The name of the image. Must be given."),
                Field("pull", Text, "`always`, `never`, or by default `missing`."),
                Field("constraints", Text, "The constraints of the app as JSON, which choose the agents."),
            ]),
    ]),
    Route::new(Uploads, "/v1/registry-logins", always(Deploy, Visible), &[
        read(Barrier, Measured, "Lists the logins with which agents pull private images. Passwords are never shown.",
            |call| Box::pin(async move { Ok(registry_logins::list(call.api)) })).query(&[STALE]).returns::<api::RegistryLoginList>(),
    ]),
    Route::new(Uploads, "/v1/registry-logins/{registry}", always(Deploy, Visible), &[
        change("PUT", LeaderBarrier, Measured, &[], "Has an agent try a login, and saves it unless the registry rejects it.",
            |call| Box::pin(registry_logins::put(call.api, call.request, call.id, call.body)))
            .takes::<api::NewRegistryLogin>().with_status(204).query(&[LOGIN_GROUP]),
        change("DELETE", Barrier, Measured, &[], "Removes a login.",
            |call| Box::pin(registry_logins::remove(call.api, call.request, call.id))).with_status(204).query(&[LOGIN_GROUP]),
    ]),
    Route::new(Uploads, "/v1/images", VISIBLE, &[
        read(Barrier, Measured, "Lists the images that were pushed to the cluster.",
            |call| Box::pin(async move { Ok(images::list(call.api)) })).query(&[STALE]).returns::<api::ImageList>(),
    ]),
    Route::new(Uploads, "/v1/images/{imageName}", VISIBLE, &[
        change("PUT", Barrier, Measured, &[], "Names an uploaded image. Definitions that are sent from now on use it.",
            |call| Box::pin(images::put(call.api, call.request, call.id))).with_status(204).query(&[
                TREE_GROUP,
                Field("tree", Text, "The upload of what `docker save` writes for the id of the image. Must be given."),
                Field("imageId", Text, "That id. Must be given."),
                Field("contentId", Text, "A hash of its configuration and layers. A name that has this content keeps its upload."),
            ]),
        change("DELETE", Barrier, Measured, &[], "Removes the name of a pushed image. Versions that use it keep it.",
            |call| Box::pin(images::remove(call.api, call.request, call.id))).with_status(204).query(&[TREE_GROUP]),
    ]),
    Route::new(Volumes, "/v1/volumes", VISIBLE, &[
        read(LeaderBarrier, Waiting, "Lists persistent volumes.", |call| Box::pin(volumes::list(call.api, call.request)))
            .returns::<api::VolumeList>().query(&[Field("measure", Flag, "Has the agents measure how much is used.")]),
        change("POST", Barrier, Measured, &[], "Creates a shared volume on an agent that can run this app, so that a restore can fill it first.",
            |call| Box::pin(shared_volumes::create(call.api, call.request, call.body))).takes::<spec::App>()
            .returns::<api::VolumeInfo>().query(&[Field("name", Text, "Which of the app's `sharedVolumes`.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/sync", OF_TASK, &[
        change("POST", LeaderBarrier, Transfer, &[], "Brings local edits into a shared volume, in the binary format of `clusterctl`.",
            |call| Box::pin(shared_volumes::sync(call.api, call.request, call.id))).takes_bytes().sends("application/octet-stream")
            .query(&[Field("step", Text, "`record` returns what the last edit has noted, `compare` hashes files, `edit` changes them, and `replace` also sets the old ones aside.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}", OF_TASK, &[
        read(LeaderBarrier, Measured, "Shows the volumes of an instance.",
            |call| Box::pin(async move { volumes::get(call.api, call.id) })).returns::<api::VolumeInfo>(),
        change("DELETE", Barrier, Measured, &[], "Deletes a shared volume that no app mounts, with its data.",
            |call| Box::pin(volumes::remove(call.api, call.id))).returns::<api::VolumeInfo>(),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/backup", OF_TASK, &[
        change("POST", LeaderBarrier, Transfer, &[], "Sends a tar archive of the volumes, and stops the task meanwhile.",
            |call| Box::pin(volumes::backup(call.api, call.request, call.id))).sends("application/x-tar")
            .query(&[Field("live", Flag, "Lets the task keep running. The archive may then be inconsistent."),
                Field("snapshot", Flag, "Archives a consistent snapshot, for which the task is only frozen briefly."),
                Field("maxPauseMillis", Integer, "How long the snapshot may freeze it; 2,000 without it.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/restore", OF_TASK, &[
        change("POST", LeaderBarrier, Transfer, &[], "Replaces the data with a tar archive, and restarts the task.",
            |call| Box::pin(volumes::restore(call.api, call.request, call.id))).takes_bytes().returns::<api::VolumeInfo>()
            .query(&[Field("to", Text, "The id of the agent that gets the data. It is required if the current one is lost.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/move", OF_TASK, &[
        change("POST", Barrier, Measured, &[], "Begins to move the volumes, with their task, to another agent.",
            |call| Box::pin(volumes::move_to(call.api, call.request, call.id))).with_status(202).returns::<api::VolumeInfo>()
            .query(&[Field("to", Text, "The id of the agent; without it, one that has room.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/mirror", OF_TASK, &[
        change("PUT", Barrier, Measured, &[], "Keeps a copy of the volumes, and of those connected to them, on another agent.",
            |call| Box::pin(mirrors::enable(call.api, call.request, call.id))).returns::<api::VolumeInfo>()
            .query(&[
                Field("everySeconds", Integer, "Time between two snapshots; at first 60."),
                Field("maxPauseMillis", Integer, "How long a snapshot may freeze the tasks; at first 2,000."),
                Field("to", Text, "The id of the agent that is preferred for the mirror."),
                Field("for", Text, "The volume's owner, or a group that contains it. Later volumes there get the same mirror."),
            ]),
        change("DELETE", Barrier, Measured, &[], "Stops mirroring, and sets the mirror aside.",
            |call| Box::pin(mirrors::disable(call.api, call.request, call.id))).returns::<api::VolumeInfo>()
            .query(&[Field("for", Text, "The volume's owner, or a group that contains it. Later volumes there get no mirror.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/failover", OF_TASK, &[
        change("POST", Barrier, Waiting, &[], "Begins to go on with the mirror, without the writes since its last snapshot.",
            |call| Box::pin(mirrors::fail_over(call.api, call.request, call.id))).with_status(202).returns::<api::VolumeInfo>()
            .query(&[
                Field("machineIsOff", Flag, "Vouches that no task runs on the silent machine. Tasks without a lease need this."),
                Field("force", Flag, "Fails over although the agent responds."),
            ]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/revert", OF_TASK, &[
        change("POST", Barrier, Measured, &[], "Goes back to the copy from before a move or a restore.",
            |call| Box::pin(volumes::revert(call.api, call.id))).with_status(202).returns::<api::VolumeInfo>(),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/cancel", OF_TASK, &[
        change("POST", Barrier, Measured, &[], "Stops a backup, a restore or a move, or dismisses the failure of the last one.",
            |call| Box::pin(volumes::cancel(call.api, call.id))).returns::<api::VolumeInfo>(),
    ]),
    Route::new(Volumes, "/v1/path-lookups/{appId}", OF_APP, &[
        change("POST", LeaderBarrier, Transfer, &[], "Asks up to 64 agents whether they have data at a host path that an app may mount.",
            |call| Box::pin(crate::handlers::path_lookups::find(call.api, call.request, call.id)))
            .returns::<api::PathLookup>().query(&[Field("path", Text, "The absolute path. Must be given.")]),
    ]),
    Route::new(Volumes, "/v1/volume-copies", VISIBLE, &[
        read(LeaderBarrier, Measured, "Lists the copies of volumes that are set aside.",
            |call| Box::pin(volume_copies::list(call.api))).returns::<api::VolumeCopyList>(),
    ]),
    Route::new(Volumes, "/v1/volume-copies/{copyId}", VISIBLE, &[
        change("DELETE", LeaderBarrier, Transfer, &[], "Deletes a copy with its data.",
            |call| Box::pin(volume_copies::remove(call.api, call.id))).returns::<api::VolumeCopyInfo>(),
    ]),
    Route::new(Volumes, "/v1/volume-copies/{copyId}/backup", VISIBLE, &[
        change("POST", LeaderBarrier, Transfer, &[], "Sends a tar archive of a copy.",
            |call| Box::pin(volume_copies::backup(call.api, call.id))).sends("application/x-tar"),
    ]),
    Route::new(Volumes, "/v1/volume-copies/{copyId}/use", VISIBLE, &[
        change("POST", LeaderBarrier, Transfer, &[], "Restarts a task with a copy, on the agent that has it. Its current data is set aside.",
            |call| Box::pin(volume_copies::use_copy(call.api, call.request, call.id))).returns::<api::VolumeInfo>()
            .query(&[Field("for", Text, "The `taskId` of the volumes that it replaces; without it, those that it is a copy of.")]),
    ]),
];
