//! The routes of masters, certificates and rights.

use super::*;

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Masters, "/v2/masters", OF_MACHINES, &[
        read(Barrier, Measured, "Lists masters.",
            |call| Box::pin(masters::list(call.api))).query(&[STALE]).returns::<api::MasterList>(),
    ]),
    Route::new(Masters, "/v2/masters/{masterId}", OF_MACHINES, &[
        change("DELETE", Barrier, Measured, &[], "Removes a master from the cluster.",
            |call| Box::pin(masters::remove(call.api, call.id))).returns::<api::Confirmation>(),
    ]),
    Route::new(Masters, "/v2/leader", OF_MACHINES, &[
        read(Local, Constant, "Shows the address of the leader.",
            |call| Box::pin(async move { masters::leader(call.api) })).returns::<api::LeaderInfo>(),
        change("DELETE", Leader, Measured, &[], "Lets another master lead.",
            |call| Box::pin(masters::abdicate(call.api, call.request)))
            .returns::<api::Confirmation>().query(&[Field("to", Text, "The id or the name of the next leader.")]),
    ]),
    Route::new(Masters, "/v1/time/repair", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Sets the cluster's time back to the clocks of the masters, if it is ahead.",
            |call| Box::pin(masters::repair_time(call.api))).returns::<api::Confirmation>(),
    ]),
    Route::new(Masters, "/v2/info", VISIBLE, &[
        read(Local, Constant, "Shows the version and the settings of the master that is asked.",
            |call| Box::pin(async move { Ok(masters::info(call.api)) })).returns::<api::ServerInfo>(),
    ]),
    Route::new(Masters, "/config", VISIBLE, &[
        read(Local, Constant, "Shows the options of the master that is asked, under Marathon's names.",
            |call| Box::pin(async move { Ok(masters::config(call.api)) })).returns::<api::ServerConfig>(),
    ]),
    Route::new(Masters, "/logging", VISIBLE, &[
        read(Local, Constant, "Shows how much the master that is asked writes to its log.",
            |_| Box::pin(async move { Ok(masters::log_levels()) })).returns::<api::LogLevels>(),
    ]),
    Route::new(Masters, "/v2/plugins", VISIBLE, &[
        read(Local, Constant, "Lists plugins, of which there are none.",
            |_| Box::pin(async move { Ok(masters::plugins()) })).returns::<api::Plugins>(),
    ]),
    Route::new(Masters, "/capabilities", VISIBLE, &[
        read(Local, Constant, "Tells the command line of DC/OS that there are jobs.",
            |_| Box::pin(async move { Ok(masters::capabilities()) })).sends("application/vnd.dcos.capabilities+json"),
    ]),
    Route::new(Masters, "/v2/backup", always(Operate, Cluster), &[
        read(Barrier, Measured, "Sends the state of the cluster as a backup file.",
            |call| Box::pin(async move { Ok(masters::stream_backup(call.api)) }))
            .query(&[STALE]).sends("application/octet-stream"),
    ]),
    Route::new(Masters, "/v2/openapi.json", VISIBLE, &[
        read(Local, Constant, "Describes this API in the format of OpenAPI.",
            |_| Box::pin(async move { Ok(description::show()) })).returns::<openapi::OpenApiDocument>(),
    ]),
    Route::new(Certificates, "/v1/ca", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows the CA of the cluster, which certifies masters and agents.",
            |call| Box::pin(async move { trust::authority(call.api) })).query(&[STALE]).returns::<api::AuthorityInfo>(),
        change("POST", Barrier, Measured, &[], "Creates the CA of a cluster that has none.",
            |call| Box::pin(trust::create_authority(call.api))).returns::<api::AuthorityInfo>(),
    ]),
    Route::new(Certificates, "/v1/ca/rotate", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Replaces the CA. Masters and agents get new certificates by themselves.",
            |call| Box::pin(trust::rotate_authority(call.api))).returns::<api::AuthorityInfo>(),
    ]),
    Route::new(Certificates, "/v1/join-tokens", ADMINISTRATORS, &[
        read(Barrier, Measured, "Lists the tokens with which machines join, without their secrets.",
            |call| Box::pin(async move { Ok(trust::tokens(call.api)) })).query(&[STALE]).returns::<api::JoinTokenList>(),
        change("POST", Barrier, Measured, &[], "Creates a token, and shows it this once.",
            |call| Box::pin(trust::create_token(call.api, call.request)))
            .returns::<api::NewJoinToken>().with_status(201).query(&[
                Field("role", Choice(&["master", "agent"]), "Who may join with it. Must be given."),
                Field("seconds", Integer, "Its lifetime. By default a day, or an hour for a reusable master token."),
                Field("reusable", Flag, "Makes a master token admit any number of masters and agents."),
            ]),
    ]),
    Route::new(Certificates, "/v1/join-tokens/{tokenId}", ADMINISTRATORS, &[
        change("DELETE", Barrier, Measured, &[], "Ends a token. Machines that have joined with it stay.",
            |call| Box::pin(trust::execute(call.api, TrustCommand::RemoveToken { id: call.id.into() })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/whoami", always(View, Visible), &[
        read(Barrier, Measured, "Shows what the access token of this request is for.",
            |call| Box::pin(async move { Ok(rights::principal(call.api, call.request)) })).returns::<api::CallerInfo>(),
    ]),
    Route::new(Rights, "/v1/tokens", ADMINISTRATORS, &[
        read(Barrier, Measured, "Lists the access tokens of people and programs, without their secrets.",
            |call| Box::pin(async move { Ok(rights::tokens(call.api)) })).query(&[STALE]).returns::<api::AccessTokenList>(),
        change("POST", Barrier, Measured, &[], "Creates an access token, and shows it this once.",
            |call| Box::pin(rights::create_token(call.api, call.request)))
            .returns::<api::NewAccessToken>().with_status(201).query(&[
                Field("role", Choice(api::ACCESS_ROLES), "What its holder may do. Must be given."),
                Field("name", Text, "The name of its holder; the role and some digits without it."),
                Field("group", Text, "The group that its holder sees and changes; `/` without it."),
                Field("unixUser", Text, "The user of the commands that its holder submits as jobs: a name or `UID[:GID]`."),
                Field("seconds", Integer, "The time for which it is valid; for ever without it."),
            ]),
    ]),
    Route::new(Rights, "/v1/tokens/{tokenName}", ADMINISTRATORS, &[
        change("DELETE", Barrier, Measured, &[], "Ends an access token.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RemoveToken { name: call.id.into() })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/tokens-required", ADMINISTRATORS, &[
        change("PUT", Barrier, Measured, &[], "Refuses requests without an access token.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RequireTokens { required: true })))
            .with_status(204),
        change("DELETE", Barrier, Measured, &[], "Accepts them again, where the masters do not require TLS.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RequireTokens { required: false })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/policies/{group}", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows what the apps and jobs of a group may use.",
            |call| Box::pin(async move { rights::policies(call.api, call.id) })).query(&[STALE]).returns::<api::Policies>(),
        change("PATCH", Barrier, Measured, &[],
            "Changes the policy of a group. A field that is `null` is removed. `{\"add\": [...]}` in \
             place of a list adds to the one that applies in the group.",
            |call| Box::pin(rights::change_policy(call.api, call.request, call.body, call.id)))
            .takes::<openapi::PolicyPatch>().with_status(204)
            .query(&[Field("strict", Flag, "Begins with the policy of a new cluster.")]),
        change("DELETE", Barrier, Measured, &[], "Removes the policy of a group. Those of the groups around it apply then.",
            |call| Box::pin(rights::remove_policy(call.api, call.id))).with_status(204),
    ]),
    Route::new(Rights, "/v1/quotas/{group}", OF_SETTINGS, &[
        read(Barrier, Measured, "Lists the quotas of the groups around a group and in it, with what their tasks hold.",
            |call| Box::pin(async move { quotas::list(call.api, call.id) })).query(&[STALE]).returns::<api::QuotaList>(),
        change("PATCH", Barrier, Measured, &[],
            "Changes the quota of a group. An amount that is `null` is removed. Lowering a maximum stops no task.",
            |call| Box::pin(quotas::change(call.api, call.request, call.body, call.id)))
            .takes::<api::QuotaChange>().with_status(204),
        change("DELETE", Barrier, Measured, &[], "Removes the quota of a group.",
            |call| Box::pin(quotas::remove(call.api, call.id))).with_status(204),
    ]),
    Route::new(Rights, "/v1/secrets", always(Deploy, Visible), &[
        read(Barrier, Measured, "Lists the names of secrets. Their values are never shown.",
            |call| Box::pin(async move { Ok(rights::secrets(call.api)) })).query(&[STALE]).returns::<api::SecretList>(),
    ]),
    Route::new(Rights, "/v1/secrets/{secretName}", always(Deploy, Visible), &[
        change("PUT", Barrier, Measured, &[], "Saves a secret. The body is its value, as it is.",
            |call| Box::pin(secret_values::put(call.api, call.request, call.id, call.body))).takes_bytes().with_status(204),
        change("POST", Barrier, Measured, &[DryRun], "Saves a secret, unless it has had this value before or has a newer one.",
            |call| Box::pin(secret_values::offer(call.api, call.request, call.id, call.body)))
            .takes_bytes().returns::<api::SecretOutcome>().query(&[
                Field("ageMillis", Integer, "The age of the value. One that was saved with `PUT` since then stays."),
                Field("seen", Text, "A value that was saved before 0.5 stays if its `changedAt` is later."),
                DRY_RUN,
            ]),
        change("DELETE", Barrier, Measured, &[], "Removes a secret.",
            |call| Box::pin(secret_values::remove(call.api, call.id)))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/audit", always(Operate, Cluster), &[
        read(Barrier, Measured, "Shows who has changed what, and which requests were refused.",
            |call| Box::pin(async move { rights::audit(call.api, call.request) }))
            .returns::<api::AuditPage>().query(&[
                Field("after", Integer, "Only entries after the one with this number."),
                Field("tail", Integer, "So many of the last entries; 100 without it."),
                STALE,
            ]),
    ]),
];
