//! DescribeAcls, CreateAcls and DeleteAcls (KIP-140, KIP-290).

use kafka_protocol::protocol::StrBytes;

use super::MAX_NAMED;
use crate::protocol::api::ApiKey;
use crate::protocol::reader::{DecodeError, Reader};

/// The size of an entry without its strings, in bytes.
const MIN_ENTRY_BYTES: usize = 7;

/// An ACL or an ACL filter, with the codes as they were sent. Only a filter may omit a string.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AclFields {
    pub(crate) resource_type: i8,
    pub(crate) resource_name: Option<StrBytes>,
    pub(crate) pattern_type: i8,
    pub(crate) principal: Option<StrBytes>,
    pub(crate) host: Option<StrBytes>,
    pub(crate) operation: i8,
    pub(crate) permission: i8,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AclsRequest {
    Describe(AclFields),
    Create(Vec<AclFields>),
    Delete(Vec<AclFields>),
}

impl AclsRequest {
    /// Decodes a request of one of the three APIs. Their versions differ only in the encoding.
    pub(crate) fn decode(reader: &mut Reader, api: ApiKey) -> Result<Self, DecodeError> {
        if api == ApiKey::DescribeAcls {
            return fields(reader).map(Self::Describe);
        }
        let entries = reader.array("ACLs", MAX_NAMED, MIN_ENTRY_BYTES, fields)?;
        reader.skip_tags()?;
        Ok(if api == ApiKey::CreateAcls {
            Self::Create(entries)
        } else {
            Self::Delete(entries)
        })
    }
}

fn fields(reader: &mut Reader) -> Result<AclFields, DecodeError> {
    let fields = AclFields {
        resource_type: reader.i8("resource type")?,
        resource_name: reader.nullable_string("resource name")?,
        pattern_type: reader.i8("pattern type")?,
        principal: reader.nullable_string("principal")?,
        host: reader.nullable_string("host")?,
        operation: reader.i8("operation")?,
        permission: reader.i8("permission type")?,
    };
    reader.skip_tags().map(|()| fields)
}
