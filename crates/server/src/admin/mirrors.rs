//! `/mirrors`: the links that copy topics from other clusters.

use std::num::NonZeroU64;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_cluster::coordinator::mirroring::{
    LinkSettings, MirrorError, Mirroring, SourceLocation,
};
use rivven_cluster::types::TopicName;
use serde_json::json;

use super::Admin;
use super::parameters::Parameters;
use super::reply::{Refusal, Reply, done, json};

/// The parameters that set a link's settings.
const SETTINGS: [&str; 8] = [
    "from",
    "source_config",
    "topics",
    "excluded_topics",
    "excluded_groups",
    "acls",
    "quotas",
    "max_rate",
];

impl From<MirrorError> for Refusal {
    fn from(error: MirrorError) -> Self {
        Self::new(StatusCode::CONFLICT, error)
    }
}

/// A request about a link that exists.
struct Asked {
    name: String,
    settings: LinkSettings,
    parameters: Parameters,
}

async fn asked(admin: &Admin, uri: &Uri, known: &[&str]) -> Result<Asked, Refusal> {
    let parameters = Parameters::strict(uri, &[&["link"], known].concat())?;
    let name: String = parameters.required("link")?;
    let settings = Mirroring::of(&admin.coordinator).settings(&name).await?;
    let settings = settings.ok_or_else(|| {
        Refusal::bad(format!(
            "there is no link {name:?}; `rivven-node mirror status` lists them"
        ))
    })?;
    Ok(Asked {
        name,
        settings,
        parameters,
    })
}

fn items(list: &str) -> Vec<String> {
    let items = list.split(',').map(str::trim);
    items
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Applies the parameters to the `current` settings, or to those of a new link.
fn settings(
    parameters: &Parameters,
    current: Option<LinkSettings>,
) -> Result<LinkSettings, Refusal> {
    let source = match (
        parameters.get("from"),
        parameters.get("source_config"),
        &current,
    ) {
        (Some(addresses), None, _) => SourceLocation::Addresses(addresses.to_owned()),
        (None, Some(path), _) if path.starts_with('/') => SourceLocation::File(path.to_owned()),
        (None, None, Some(current)) => current.source.clone(),
        _ => {
            return Err(Refusal::bad(
                "give either from, or source_config with an absolute path",
            ));
        }
    };
    let mut settings = current.unwrap_or_else(|| LinkSettings::new(source.clone()));
    settings.source = source;
    for (name, patterns) in [
        ("topics", &mut settings.topics),
        ("excluded_topics", &mut settings.excluded_topics),
        ("excluded_groups", &mut settings.excluded_groups),
    ] {
        if let Some(list) = parameters.get(name) {
            *patterns = items(list);
        }
    }
    settings.acls = parameters.optional("acls")?.unwrap_or(settings.acls);
    settings.quotas = parameters.optional("quotas")?.unwrap_or(settings.quotas);
    settings.max_rate = parameters
        .optional("max_rate")?
        .map_or(settings.max_rate, NonZeroU64::new);
    settings.validate().map_err(Refusal::bad)?;
    Ok(settings)
}

/// `GET /mirrors`, or `GET /mirrors?link=NAME`.
pub(super) async fn show(State(admin): State<Admin>, uri: Uri) -> Reply {
    let mirroring = Mirroring::of(&admin.coordinator);
    match Parameters::lenient(&uri)?.get("link") {
        Some(_) => json(
            &mirroring
                .status(&asked(&admin, &uri, &[]).await?.name)
                .await?,
        ),
        None => json(&json!({"links": mirroring.links().await?})),
    }
}

/// `POST /mirrors/check-link`.
pub(super) async fn check(State(admin): State<Admin>, uri: Uri) -> Reply {
    plan(&admin, &uri, false).await
}

/// `POST /mirrors/add-link`.
pub(super) async fn add(State(admin): State<Admin>, uri: Uri) -> Reply {
    plan(&admin, &uri, true).await
}

async fn plan(admin: &Admin, uri: &Uri, adds: bool) -> Reply {
    let parameters = Parameters::strict(uri, &[&["link", "reverse"][..], &SETTINGS].concat())?;
    let name: String = parameters.required("link")?;
    TopicName::new(&name)
        .map_err(|_| Refusal::bad("a link's name has 1 to 249 letters, digits, '.', '_' or '-'"))?;
    let mut settings = settings(&parameters, None)?;
    settings.is_reverse = parameters.optional("reverse")?.unwrap_or(false);
    let mirroring = Mirroring::of(&admin.coordinator);
    let mut plan = if adds {
        mirroring.add(&name, settings)
    } else {
        mirroring.plan(&name, settings)
    }
    .await?;
    if adds && !plan.obstacles.is_empty() {
        return Err(Refusal::bad(plan.obstacles.join("; ")));
    }
    if plan.acls > 0 && !admin.access.control.is_enforced() {
        plan.notes.push(
            "this node does not enforce ACLs, so the copied ones will have no effect".to_owned(),
        );
    }
    json(&plan)
}

/// `POST /mirrors/change-link`.
pub(super) async fn change(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name,
        settings: current,
        parameters,
    } = asked(&admin, &uri, &SETTINGS).await?;
    Mirroring::of(&admin.coordinator)
        .change(&name, settings(&parameters, Some(current))?)
        .await?;
    done(true, format!("changed the link {name}"))
}

/// `POST /mirrors/pause-link`.
pub(super) async fn pause(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["paused"]).await?;
    let is_paused = parameters.required("paused")?;
    Mirroring::of(&admin.coordinator)
        .pause(&name, is_paused)
        .await?;
    done(
        true,
        format!(
            "{} the link {name}",
            if is_paused { "paused" } else { "resumed" }
        ),
    )
}

/// `POST /mirrors/remove-link`.
pub(super) async fn remove(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["delete_topics"]).await?;
    let deletes_topics = parameters.optional("delete_topics")?.unwrap_or(false);
    Mirroring::of(&admin.coordinator)
        .remove(&name, deletes_topics)
        .await?;
    done(true, format!("removed the link {name}"))
}

/// `POST /mirrors/promote`.
pub(super) async fn promote(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["topics"]).await?;
    let mirroring = Mirroring::of(&admin.coordinator);
    let (reasons, what) = match parameters.get("topics") {
        Some(list) => (
            mirroring.promote_topics(&name, items(list)).await?,
            "topics of the link",
        ),
        None => (mirroring.promote(&name).await?, "the link"),
    };
    match &reasons[..] {
        [] => done(true, format!("promoted {what} {name}")),
        reasons => Err(
            Refusal::new(StatusCode::PRECONDITION_FAILED, reasons.join("\n"))
                .with_header(super::reply::ERROR_HEADER, "not-ready"),
        ),
    }
}

/// `POST /mirrors/failover`.
pub(super) async fn fail_over(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["whole_transactions"]).await?;
    let mirroring = Mirroring::of(&admin.coordinator);
    if parameters.optional("whole_transactions")?.unwrap_or(false) {
        mirroring.fail_over_at_cut(&name).await?;
    } else {
        mirroring.fail_over(&name).await?;
    }
    done(true, format!("the link {name} has ended"))
}

/// `POST /mirrors/reopen`.
pub(super) async fn reopen(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["topics", "groups", "dry_run"]).await?;
    let patterns = items(parameters.get("topics").unwrap_or("*"));
    // With the whole link, all groups go back.
    let all = parameters.get("topics").is_none().then_some("*");
    let groups = parameters.get("groups").or(all).map(items);
    let is_dry_run = parameters.optional("dry_run")?.unwrap_or(false);
    json(
        &Mirroring::of(&admin.coordinator)
            .reopen(&name, patterns, groups, is_dry_run)
            .await?,
    )
}

/// `POST /mirrors/resync`.
pub(super) async fn resync(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["topic", "partition"]).await?;
    let (topic, partition): (String, u32) = (
        parameters.required("topic")?,
        parameters.required("partition")?,
    );
    let end = Mirroring::of(&admin.coordinator)
        .resync(&name, &topic, partition)
        .await?;
    json(&json!({"topic": topic, "partition": partition, "end": end}))
}

/// `POST /mirrors/verify`.
pub(super) async fn verify(State(admin): State<Admin>, uri: Uri) -> Reply {
    let Asked {
        name, parameters, ..
    } = asked(&admin, &uri, &["run"]).await?;
    json(
        &Mirroring::of(&admin.coordinator)
            .verify(&name, parameters.required("run")?)
            .await?,
    )
}
