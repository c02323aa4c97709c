//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// DescribeUserScramCredentials.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DescribeCredentialsRequest {
    /// Empty for all users.
    pub(crate) users: Vec<StrBytes>,
}

impl DescribeCredentialsRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        let users = reader.nullable_array("users", ANY_COUNT, 2, |reader| {
            let user = reader.string("user")?;
            reader.end(user)
        })?;
        reader.skip_tags()?;
        Ok(Self {
            users: users.unwrap_or_default(),
        })
    }
}

/// A new credential. It has no `Debug`, because the salted password is enough to log in.
pub(crate) struct Upsertion {
    pub(crate) iterations: i32,
    pub(crate) salt: Bytes,
    pub(crate) salted_password: Bytes,
}

/// Sets or deletes a user's credential for one mechanism.
pub(crate) struct CredentialChange {
    pub(crate) user: StrBytes,
    pub(crate) mechanism: i8,
    /// `None` deletes the credential.
    pub(crate) upsertion: Option<Upsertion>,
}

/// AlterUserScramCredentials.
pub(crate) struct AlterCredentialsRequest {
    pub(crate) changes: Vec<CredentialChange>,
}

impl AlterCredentialsRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        let mut changes = reader.array("deletions", ANY_COUNT, 3, |r| change(r, false))?;
        changes.extend(reader.array("upsertions", ANY_COUNT, 9, |r| change(r, true))?);
        reader.skip_tags()?;
        Ok(Self { changes })
    }
}

fn change(reader: &mut Reader, is_upsertion: bool) -> Result<CredentialChange, DecodeError> {
    let mut change = CredentialChange {
        user: reader.string("user")?,
        mechanism: reader.i8("mechanism")?,
        upsertion: None,
    };
    if is_upsertion {
        let iterations = reader.i32("iterations")?;
        let mut bytes = |what| {
            reader
                .nullable_bytes(what)?
                .ok_or(DecodeError::Null { what })
        };
        change.upsertion = Some(Upsertion {
            iterations,
            salt: bytes("salt")?,
            salted_password: bytes("salted password")?,
        });
    }
    reader.end(change)
}
