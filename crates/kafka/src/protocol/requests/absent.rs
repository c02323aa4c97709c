//! The requests about features that this broker lacks: delegation tokens and the listing of
//! transactions. Only what the response repeats is kept.

use kafka_protocol::protocol::StrBytes;

use super::{MAX_CONFIGS, MAX_TOPICS as MAX_ENTRIES};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::reader::{DecodeError, Reader};

type Result<T> = std::result::Result<T, DecodeError>;

/// A request about a feature that this broker lacks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AbsentRequest {
    /// The states to list.
    ListTransactions(Vec<StrBytes>),
    /// The transactional ids.
    DescribeTransactions(Vec<StrBytes>),
    CreateToken,
    /// RenewDelegationToken or ExpireDelegationToken.
    ChangeToken,
    DescribeTokens,
}

impl AbsentRequest {
    /// Decodes a request of one of the APIs above.
    pub(crate) fn decode(reader: &mut Reader, call: Call) -> Result<Self> {
        let request = match call.api {
            ApiKey::ListTransactions => {
                let states = reader.array("states", MAX_CONFIGS, 1, |r| r.string("state"))?;
                reader.array("producer ids", MAX_ENTRIES, 8, |r| r.i64("producer id"))?;
                if call.version >= 1 {
                    reader.i64("duration")?;
                }
                if call.version >= 2 {
                    reader.nullable_string("transactional id pattern")?;
                }
                Self::ListTransactions(states)
            }
            ApiKey::DescribeTransactions => {
                let ids = reader.array("transactional ids", MAX_ENTRIES, 1, |r| r.string("id"));
                Self::DescribeTransactions(ids?)
            }
            ApiKey::CreateDelegationToken => {
                if call.version >= 3 {
                    principal(reader)?;
                }
                structs(reader, "renewers", principal)?;
                reader.i64("lifetime")?;
                Self::CreateToken
            }
            ApiKey::RenewDelegationToken | ApiKey::ExpireDelegationToken => {
                reader.nullable_bytes("HMAC")?;
                reader.i64("period")?;
                Self::ChangeToken
            }
            // DescribeDelegationToken.
            _ => {
                structs(reader, "owners", principal)?;
                Self::DescribeTokens
            }
        };
        reader.skip_tags()?;
        Ok(request)
    }
}

/// Reads an array of structures. Null counts as empty.
fn structs<T>(
    reader: &mut Reader,
    what: &'static str,
    fields: fn(&mut Reader) -> Result<T>,
) -> Result<Vec<T>> {
    let items = reader.nullable_array(what, MAX_ENTRIES, 2, |reader| {
        let item = fields(reader)?;
        reader.skip_tags().map(|()| item)
    });
    Ok(items?.unwrap_or_default())
}

fn principal(reader: &mut Reader) -> Result<()> {
    reader.nullable_string("principal type")?;
    reader.nullable_string("principal name").map(drop)
}
