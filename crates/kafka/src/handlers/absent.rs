//! The APIs of delegation tokens, which this broker lacks. Tools and UIs call them routinely, so
//! they get the refusals of a Kafka cluster that does not use the feature.

use kafka_protocol::ResponseError;

use super::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::AbsentRequest;
use crate::protocol::writer::Writer;

/// Kafka's response to a token request on a connection without SASL.
const NO_TOKENS: i16 = ResponseError::DelegationTokenRequestNotAllowed.code();

pub(super) fn start(_: &Context, call: Call, request: AbsentRequest) -> Pending {
    Box::pin(async move {
        let mut out = Writer::new(call);
        write(&mut out, call, &request);
        Ok(Reply::write(out.finish()?, Outcome::Error))
    })
}

fn write(out: &mut Writer, call: Call, request: &AbsentRequest) {
    match request {
        AbsentRequest::CreateToken => {
            // The owner and, from version 3, the requester.
            out.i16(NO_TOKENS).string("User").string("ANONYMOUS");
            if call.version >= 3 {
                out.string("User").string("ANONYMOUS");
            }
            // No issue, expiry or maximum time, and no token id or HMAC.
            out.i64(-1).i64(-1).i64(-1).string("").count(0);
            out.not_throttled();
        }
        AbsentRequest::ChangeToken => {
            out.i16(NO_TOKENS).i64(-1).not_throttled();
        }
        AbsentRequest::DescribeTokens => {
            out.i16(NO_TOKENS).count(0).not_throttled();
        }
    }
}
