//! The requests about delegation tokens, which this broker lacks. No field is kept.

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

type Result<T> = std::result::Result<T, DecodeError>;

/// A request about a feature that this broker lacks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AbsentRequest {
    CreateToken,
    /// RenewDelegationToken or ExpireDelegationToken.
    ChangeToken,
    DescribeTokens,
}

impl AbsentRequest {
    pub(crate) fn create_token(reader: &mut Reader, version: i16) -> Result<Self> {
        if version >= 3 {
            principal(reader)?;
        }
        structs(reader, "renewers", principal)?;
        reader.i64("lifetime")?;
        reader.end(Self::CreateToken)
    }

    pub(crate) fn change_token(reader: &mut Reader, _version: i16) -> Result<Self> {
        reader.nullable_bytes("HMAC")?;
        reader.i64("period")?;
        reader.end(Self::ChangeToken)
    }

    pub(crate) fn describe_tokens(reader: &mut Reader, _version: i16) -> Result<Self> {
        structs(reader, "owners", principal)?;
        reader.end(Self::DescribeTokens)
    }
}

/// Reads an array of structures. Null counts as empty.
fn structs<T>(
    reader: &mut Reader,
    what: &'static str,
    fields: fn(&mut Reader) -> Result<T>,
) -> Result<Vec<T>> {
    let items = reader.nullable_array(what, ANY_COUNT, 2, |reader| {
        let item = fields(reader)?;
        reader.end(item)
    });
    Ok(items?.unwrap_or_default())
}

fn principal(reader: &mut Reader) -> Result<()> {
    reader.nullable_string("principal type")?;
    reader.nullable_string("principal name").map(drop)
}
