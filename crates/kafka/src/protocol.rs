//! Kafka's wire format: the supported APIs and versions, the request decoders, and response frames.

pub(crate) mod api;
pub(crate) mod fetch_response;
pub(crate) mod frame;
pub(crate) mod reader;
pub(crate) mod requests;
pub(crate) mod writer;
