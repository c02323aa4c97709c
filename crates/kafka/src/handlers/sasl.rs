//! SaslHandshake and SaslAuthenticate on a listener without SASL. Both get the error of Kafka's
//! PLAINTEXT listener, which clients report as a failed authentication. On a listener with SASL,
//! `server/sasl.rs` handles them.

use std::future::ready;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
use kafka_protocol::protocol::StrBytes;

use super::{Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::SaslRequest;

const CODE: i16 = ResponseError::IllegalSaslState.code();

pub(super) fn handshake(call: Call, reader: &mut Reader) -> Result<Pending, DecodeError> {
    SaslRequest::decode_handshake(reader)?;
    let response = SaslHandshakeResponse::default().with_error_code(CODE);
    Ok(Box::pin(ready(Reply::encode(
        call,
        &response,
        Outcome::Error,
    ))))
}

pub(super) fn authenticate(call: Call, reader: &mut Reader) -> Result<Pending, DecodeError> {
    SaslRequest::decode_authenticate(reader)?;
    let message =
        StrBytes::from_static_str("this port has no SASL; use security.protocol=PLAINTEXT or SSL");
    let response = SaslAuthenticateResponse::default()
        .with_error_code(CODE)
        .with_error_message(Some(message));
    Ok(Box::pin(ready(Reply::encode(
        call,
        &response,
        Outcome::Error,
    ))))
}
