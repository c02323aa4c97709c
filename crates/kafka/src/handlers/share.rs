//! The APIs of share groups (KIP-932): members, records, and start offsets.

mod acknowledgements;
pub(super) mod members;
pub(super) mod offsets;
pub(super) mod records;
mod response;

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::ShareService;
use rivven_coordinator::share_groups::ShareError;

use super::authorized::Refused;
use super::{Context, Outcome};
use crate::protocol::writer::Writer;

impl From<ShareError> for Refused {
    fn from(error: ShareError) -> Self {
        let (code, message) = (error.code(), error.to_string());
        Self { code, message }
    }
}

fn refused(error: Kafka, message: &str) -> Refused {
    let (code, message) = (error.code(), message.to_owned());
    Refused { code, message }
}

fn service(context: &Context) -> Result<&ShareService, ShareError> {
    let node = context.broker.node().ok_or(ShareError::NotEnabled)?;
    Ok(node.share_groups())
}

/// Deletes a share group for DeleteGroups.
pub(super) async fn delete(context: &Context, group: &str) -> Result<(), ShareError> {
    service(context)?
        .coordinator()
        .await?
        .delete_group(group)
        .await
}

/// Writes an error code with its message, and adds it to the outcome.
fn write_error(out: &mut Writer, outcome: &mut Outcome, group: &str, error: Option<&Refused>) {
    let (code, message) = error.map_or((0, ""), |error| (error.code, &error.message));
    outcome.add(code, group, &message);
    out.error(code, message);
}

fn millis(time: std::time::Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}
