//! `/bucket`: tiered topics, backups and restores.

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_coordinator::bucket::{BackupSchedule, Bucket, BucketError, RestoreOptions};
use rivven_core_types::{PartitionId, TopicName};
use serde_json::json;

use super::Admin;
use super::parameters::Parameters;
use super::reply::{Refusal, Reply, done, json};

impl From<BucketError> for Refusal {
    fn from(error: BucketError) -> Self {
        match error {
            BucketError::Refused(_) => Self::bad(error),
            _ => Self::new(StatusCode::CONFLICT, error),
        }
    }
}

/// `GET /bucket`.
pub(super) async fn show(State(admin): State<Admin>) -> Reply {
    json(&Bucket::of(&admin.coordinator).status().await?)
}

/// `GET /bucket/backups`.
pub(super) async fn backups(State(admin): State<Admin>, uri: Uri) -> Reply {
    let bucket = Bucket::of(&admin.coordinator);
    let parameters = Parameters::lenient(&uri)?;
    let id = match parameters.optional("after")? {
        Some(after) => Some(bucket.requested_backup(after).await?),
        None => parameters.optional("backup")?,
    };
    match id {
        Some(id) => json(&bucket.describe(id).await?),
        None => json(&Vec::from_iter(
            bucket.backups().await?.into_iter().map(|(id, _)| id),
        )),
    }
}

/// `POST /bucket/take-backup`.
pub(super) async fn back_up(State(admin): State<Admin>, uri: Uri) -> Reply {
    let is_full = Parameters::strict(&uri, &["full"])?
        .optional("full")?
        .unwrap_or(false);
    json(&json!({"after": Bucket::of(&admin.coordinator).request_backup(is_full).await?}))
}

/// `POST /bucket/schedule`.
pub(super) async fn schedule(State(admin): State<Admin>, uri: Uri) -> Reply {
    let parameters = Parameters::strict(&uri, &["every_seconds", "keep"])?;
    let schedule = match parameters.required("every_seconds")? {
        0 => None,
        seconds => Some(BackupSchedule::new(seconds, parameters.required("keep")?)),
    };
    Bucket::of(&admin.coordinator).schedule(schedule).await?;
    json(&json!({"schedule": schedule}))
}

/// `POST /bucket/verify`.
pub(super) async fn verify(State(admin): State<Admin>, uri: Uri) -> Reply {
    let parameters = Parameters::strict(&uri, &["backup", "chain", "offset"])?;
    let position = (
        parameters.optional("chain")?.unwrap_or(0),
        parameters.optional("offset")?.unwrap_or(0),
    );
    json(
        &Bucket::of(&admin.coordinator)
            .verify(parameters.required("backup")?, position)
            .await?,
    )
}

/// `POST /bucket/prune`.
pub(super) async fn prune(State(admin): State<Admin>, uri: Uri) -> Reply {
    let keep = Parameters::strict(&uri, &["keep"])?.required("keep")?;
    json(&Bucket::of(&admin.coordinator).prune(keep).await?)
}

/// `POST /bucket/restore`.
pub(super) async fn restore(State(admin): State<Admin>, uri: Uri) -> Reply {
    let parameters = Parameters::strict(
        &uri,
        &[
            "backup",
            "topic",
            "as",
            "offsets",
            "configs",
            "dry_run",
            "accept_loss",
            "drill",
        ],
    )?;
    let mut options = RestoreOptions::default();
    options.backup = parameters.optional("backup")?;
    (options.topic, options.new_name) = (parameters.optional("topic")?, parameters.optional("as")?);
    options.has_offsets = parameters.optional("offsets")?.unwrap_or(false);
    options.accepts_loss = parameters.optional("accept_loss")?.unwrap_or(false);
    options.is_drill = parameters.optional("drill")?.unwrap_or(false);
    options.is_dry_run = parameters.required("dry_run")?;
    let configs = serde_json::from_str(parameters.get("configs").unwrap_or("{}"));
    options.configs =
        configs.map_err(|_| Refusal::bad("configs must be a JSON object of strings"))?;
    let is_whole = options.topic.is_none();
    let mut plan = Bucket::of(&admin.coordinator).restore(options).await?;
    if is_whole && plan.backup.acls > 0 && !admin.access.control.is_enforced() {
        plan.notes.push(
            "the backup has ACLs, but this cluster does not enforce any; set access.acls to enforce on every node"
                .to_owned(),
        );
    }
    json(&plan)
}

/// `POST /bucket/cancel-restore`.
pub(super) async fn cancel_restore(State(admin): State<Admin>, uri: Uri) -> Reply {
    Parameters::strict(&uri, &[])?;
    Bucket::of(&admin.coordinator).cancel_restore().await?;
    done(true, "Cancelled the restore")
}

/// `POST /bucket/forget`.
pub(super) async fn forget(State(admin): State<Admin>, uri: Uri) -> Reply {
    let name: String = Parameters::strict(&uri, &["name"])?.required("name")?;
    Bucket::of(&admin.coordinator).forget(&name).await?;
    done(true, format!("Forgot {name}"))
}

/// `POST /bucket/accept`.
pub(super) async fn accept(State(admin): State<Admin>, uri: Uri) -> Reply {
    Parameters::strict(&uri, &[])?;
    Bucket::of(&admin.coordinator).accept().await?;
    done(
        true,
        "The cluster uses this node's bucket from now on; within a minute, `bucket status` names the records that it lacks",
    )
}

/// `POST /bucket/cancel-backup`.
pub(super) async fn cancel_backup(State(admin): State<Admin>, uri: Uri) -> Reply {
    Parameters::strict(&uri, &[])?;
    Bucket::of(&admin.coordinator).cancel_backup().await?;
    done(true, "Cancelled the backup")
}

/// `POST /bucket/check-restore`.
pub(super) async fn check_restore(State(admin): State<Admin>, uri: Uri) -> Reply {
    let parameters = Parameters::strict(&uri, &["chain", "offset"])?;
    let chain = parameters.optional("chain")?.unwrap_or(0);
    let offset = parameters.optional("offset")?.unwrap_or(0);
    json(
        &Bucket::of(&admin.coordinator)
            .check_restore((chain, offset))
            .await?,
    )
}

/// `POST /bucket/accept-loss`.
pub(super) async fn accept_loss(State(admin): State<Admin>, uri: Uri) -> Reply {
    Parameters::strict(&uri, &[])?;
    let bucket = Bucket::of(&admin.coordinator);
    bucket.accept_loss().await?;
    let (restore, topics) = bucket.last_restore().unwrap_or_default();
    json(&serde_json::json!({
        "message": "The restore skips what is damaged",
        "restore": restore,
        "topics": topics,
    }))
}

/// `GET /bucket/losses`.
pub(super) async fn losses(State(admin): State<Admin>, uri: Uri) -> Reply {
    let parameters = Parameters::lenient(&uri)?;
    let bucket = Bucket::of(&admin.coordinator);
    let losses = bucket.losses().await?;
    if let Some(id) = parameters.optional("restore")? {
        bucket
            .confirm_restore(id, parameters.optional("topics")?.unwrap_or(0))
            .await?;
    }
    json(&losses)
}

/// `POST /bucket/skip`.
pub(super) async fn skip(State(admin): State<Admin>, uri: Uri) -> Reply {
    let parameters = Parameters::strict(&uri, &["topic", "partition", "offset"])?;
    let name: TopicName = parameters.required("topic")?;
    let index = parameters.required("partition")?;
    let topic = admin
        .coordinator
        .cluster_state()
        .topic(&name)
        .map(|topic| topic.id);
    let topic = topic.ok_or_else(|| Refusal::bad(format!("there is no topic {name}")))?;
    let id = PartitionId::new(topic, index);
    let (first, last) = Bucket::of(&admin.coordinator)
        .skip(id, parameters.required("offset")?)
        .await?;
    done(
        true,
        format!("Gave up the offsets {first} to {last} of {name}-{index}"),
    )
}

/// `POST /bucket/remove`.
pub(super) async fn remove(State(admin): State<Admin>, uri: Uri) -> Reply {
    let cluster = Parameters::strict(&uri, &["cluster"])?.required("cluster")?;
    json(&json!({"is_removed": Bucket::of(&admin.coordinator).remove_cluster(cluster).await?}))
}

/// `POST /bucket/give-up`.
pub(super) async fn give_up(State(admin): State<Admin>, uri: Uri) -> Reply {
    Parameters::strict(&uri, &[])?;
    Bucket::of(&admin.coordinator).give_up().await?;
    done(true, "The cluster has forgotten its bucket")
}
