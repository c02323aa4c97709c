use crate::protocol::reader::{DecodeError, Reader};

/// SaslHandshake or SaslAuthenticate. The port has no SASL, so their content is not kept.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SaslRequest;

impl SaslRequest {
    pub(crate) fn decode_handshake(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.string("mechanism")?;
        Ok(Self)
    }

    pub(crate) fn decode_authenticate(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.nullable_bytes("auth bytes")?;
        reader.skip_tags()?;
        Ok(Self)
    }
}
