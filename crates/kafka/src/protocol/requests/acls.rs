//! DescribeAcls, CreateAcls and DeleteAcls (KIP-140, KIP-290).

use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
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

// The versions of the three APIs differ only in the encoding.
impl AclFields {
    /// Decodes DescribeAcls.
    pub(crate) fn one(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        fields(reader)
    }

    /// Decodes CreateAcls or DeleteAcls.
    pub(crate) fn list(reader: &mut Reader, _version: i16) -> Result<Vec<Self>, DecodeError> {
        let entries = reader.array("ACLs", ANY_COUNT, MIN_ENTRY_BYTES, fields)?;
        reader.end(entries)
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
    reader.end(fields)
}
