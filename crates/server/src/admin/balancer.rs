//! `/balancer`: shows what the balancer does, and sets its mode or pauses it.

use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_cluster::coordinator::{Balancing, CoordinatorError};
use rivven_cluster::metadata::{ConfigChange, ConfigResource, MetadataLevel};
use rivven_cluster::types::RpcError;

use super::Admin;
use super::names::Names;
use super::parameters::Parameters;
use super::reply::{Refusal, Reply, done, json};

/// The deadline of a request to the controller. It is shorter than the timeouts of the admin port.
const DEADLINE: Duration = Duration::from_secs(4);

/// `GET /balancer`.
pub(super) async fn show(State(admin): State<Admin>) -> Reply {
    let status = Balancing::of(&admin.coordinator).status(DEADLINE).await;
    json(&status.map_err(|error| {
        let text = match error {
            CoordinatorError::Rpc(RpcError::UnknownKind { .. }) => {
                "the controller runs a version that has no balancer; finish the upgrade".to_owned()
            }
            CoordinatorError::NotYet => "this node knows no controller; try again".to_owned(),
            error => format!("the controller has not responded: {error}"),
        };
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text)
    })?)
}

/// `POST /balancer/mode?mode=MODE`.
pub(super) async fn set_mode(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["mode"])?;
    let mode: String = parameters.required("mode")?;
    let message = match mode.as_str() {
        "off" => "the balancer is off; its running copies are cancelled",
        "advise" => "the balancer only advises; its running copies are cancelled",
        "auto"
            if admin
                .coordinator
                .cluster_state()
                .balancer_options()
                .is_paused =>
        {
            "the balancer will act once you end its pause with `rivven-node balancer resume`"
        }
        "auto" => "the balancer repairs and balances the cluster",
        _ => return Err(Refusal::bad("mode must be off, advise or auto")),
    };
    set(&admin, "balancer.mode", mode).await?;
    done(is_json, message)
}

/// `POST /balancer/pause?paused=BOOL`.
pub(super) async fn pause(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["paused"])?;
    let is_paused: bool = parameters.required("paused")?;
    set(&admin, "balancer.paused", is_paused.to_string()).await?;
    match is_paused {
        true => done(
            is_json,
            "the balancer is paused; its running copies stand still",
        ),
        false => done(is_json, "the balancer is no longer paused"),
    }
}

async fn set(admin: &Admin, key: &str, value: String) -> Result<(), Refusal> {
    let node = &admin.coordinator;
    if node.cluster_state().level() < MetadataLevel::ELEVENTH {
        let text = "the balancer needs metadata level 11; upgrade all nodes first";
        return Err(Refusal::new(StatusCode::CONFLICT, text));
    }
    let change = ConfigChange::setting([(key.to_owned(), value)].into());
    let changed = node
        .alter_configs(ConfigResource::Cluster, change, DEADLINE)
        .await;
    changed.map_err(|error| Names::of(node).refusal(StatusCode::CONFLICT, &error))
}
