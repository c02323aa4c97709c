//! Exposes the request decoders to the fuzzer. Requires the `fuzzing` feature.

use bytes::Bytes;

use crate::protocol::api::{ApiKey, Call, FixedHeader};

/// Whether a request frame, without its length prefix, has an advertised version and can be
/// decoded.
pub fn decodes(mut frame: Bytes) -> bool {
    // A Produce request above the frame limit has a decoder of its own.
    drop(crate::server::frame_reader::large_produce::decode(&frame));
    let Ok(header) = FixedHeader::split_from(&mut frame) else {
        return false;
    };
    let Some(api) = ApiKey::from_key(header.key) else {
        return false;
    };
    if !api.versions().contains(&header.version) {
        return false;
    }
    let call = Call {
        api,
        version: header.version,
        correlation: header.correlation,
    };
    let reader = call.open(frame);
    reader.is_ok_and(|mut reader| crate::handlers::decode(call, &mut reader).is_ok())
}

/// Whether `token` is a valid message of SCRAM, PLAIN or OAUTHBEARER, from either side.
pub fn decodes_sasl(token: &[u8]) -> bool {
    rivven_auth::scram::decodes(token) || crate::token::decode(token).is_some()
}

/// Whether `name` is the content of a certificate's subject.
pub fn decodes_subject(name: &[u8]) -> bool {
    crate::tls::subject::print(name).is_some()
}
