//! The responses of the admin port.

use std::fmt::Display;

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};
use rivven_cluster::RaftStoreError;
use rivven_cluster::coordinator::CoordinatorError;
use rivven_cluster::metadata::Rejection;
use serde::Serialize;
use tokio::sync::Semaphore;

/// Maximum number of responses that are rendered at once.
const MAX_RENDERS: usize = 4;
/// Marks a refusal that the request itself caused, whatever its status code.
pub(super) const ERROR_HEADER: HeaderName = HeaderName::from_static("rivven-error");
const BAD_INPUT: &str = "bad-input";

pub(super) type Reply = Result<Response, Refusal>;

/// An error response: a status code and one line of text.
#[derive(Debug)]
pub(super) struct Refusal {
    status: StatusCode,
    pub(super) text: String,
    header: Option<(HeaderName, &'static str)>,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, text: impl Display) -> Self {
        Self {
            status,
            text: text.to_string(),
            header: (status == StatusCode::BAD_REQUEST).then_some((ERROR_HEADER, BAD_INPUT)),
        }
    }

    pub(super) fn bad(text: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    pub(super) fn not_found(text: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, text)
    }

    /// A refusal because of `error`, which `text` describes.
    pub(super) fn of(status: StatusCode, error: &CoordinatorError, text: String) -> Self {
        Self {
            status,
            text,
            header: is_bad_input(error).then_some((ERROR_HEADER, BAD_INPUT)),
        }
    }

    /// Replaces the header that says how to react.
    pub(super) fn with_header(mut self, name: HeaderName, value: &'static str) -> Self {
        self.header = Some((name, value));
        self
    }
}

const fn is_bad_input(error: &CoordinatorError) -> bool {
    matches!(
        error,
        CoordinatorError::InvalidRequest(_)
            | CoordinatorError::InvalidAssignment(_)
            | CoordinatorError::TooManyPartitions { .. }
            | CoordinatorError::RaftStore(RaftStoreError::UnknownMember(_))
            | CoordinatorError::Rejected(
                Rejection::UnknownBroker { .. }
                    | Rejection::BrokerRemoved { .. }
                    | Rejection::UnknownTopic { .. }
                    | Rejection::UnknownPartition { .. }
                    | Rejection::InvalidPartitionCount { .. }
                    | Rejection::InvalidReplicationFactor { .. }
                    | Rejection::DuplicateReplica { .. }
                    | Rejection::TooManyItems { .. }
                    | Rejection::InvalidTarget { .. }
                    | Rejection::NoReassignment { .. }
            )
    )
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = (self.status, self.text + "\n").into_response();
        if let Some((name, value)) = self.header {
            let headers = response.headers_mut();
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

pub(super) fn internal(error: impl Display) -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error)
}

/// `value` as one line of JSON.
pub(super) fn json(value: &impl Serialize) -> Reply {
    let body = serde_json::to_string(value).map_err(internal)? + "\n";
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

/// The result of a change: `message` as a line of text, or in a JSON object.
pub(super) fn done(is_json: bool, message: impl Display) -> Reply {
    if is_json {
        json(&serde_json::json!({ "message": message.to_string() }))
    } else {
        Ok(format!("{message}\n").into_response())
    }
}

/// Runs `work` on a blocking thread. Without TLS, the port's runtime also runs Raft and the broker
/// sessions, so it must not run anything that grows with the number of partitions.
pub(super) async fn render<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    static RENDERS: Semaphore = Semaphore::const_new(MAX_RENDERS);
    let permit = RENDERS.acquire().await.map_err(internal)?;
    let rendered = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    rendered.await.map_err(internal)?
}

/// Aligns `rows` below `header`. All columns but the first have `alignment`.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    alignment: CellAlignment,
) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header).add_rows(rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index > 0 {
            column.set_cell_alignment(alignment);
        }
    }
    table.trim_fmt() + "\n"
}
