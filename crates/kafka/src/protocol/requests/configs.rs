//! DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources.

use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// A resource whose configs are requested. Without keys, all of them are.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DescribeResource {
    pub(crate) kind: i8,
    pub(crate) name: StrBytes,
    pub(crate) keys: Option<Vec<StrBytes>>,
}

/// DescribeConfigs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DescribeConfigsRequest {
    pub(crate) resources: Vec<DescribeResource>,
    pub(crate) include_synonyms: bool,
    pub(crate) include_documentation: bool,
}

impl DescribeConfigsRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let resources = reader.array("resources", ANY_COUNT, 3, |reader| {
            let kind = reader.i8("resource type")?;
            let name = reader.string("resource name")?;
            let keys = reader.nullable_array("configuration keys", ANY_COUNT, 1, |reader| {
                reader.string("configuration key")
            })?;
            reader.skip_tags()?;
            Ok(DescribeResource { kind, name, keys })
        })?;
        let include_synonyms = reader.bool("include synonyms")?;
        let include_documentation = version >= 3 && reader.bool("include documentation")?;
        reader.skip_tags()?;
        Ok(Self {
            resources,
            include_synonyms,
            include_documentation,
        })
    }
}

/// A change to one config: name, operation and value.
pub(crate) type ConfigChange = (StrBytes, i8, Option<StrBytes>);

/// A resource and its config changes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AlterResource {
    pub(crate) kind: i8,
    pub(crate) name: StrBytes,
    pub(crate) changes: Vec<ConfigChange>,
}

/// AlterConfigs, or IncrementalAlterConfigs (KIP-339).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AlterConfigsRequest {
    pub(crate) resources: Vec<AlterResource>,
    pub(crate) validate_only: bool,
    /// Whether this is AlterConfigs, which sets the given configs and removes all others.
    pub(crate) replace: bool,
}

impl AlterConfigsRequest {
    /// Decodes AlterConfigs.
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        Self::read(reader, true)
    }

    /// Decodes IncrementalAlterConfigs.
    pub(crate) fn incremental(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        Self::read(reader, false)
    }

    fn read(reader: &mut Reader, replace: bool) -> Result<Self, DecodeError> {
        let resources = reader.array("resources", ANY_COUNT, 3, |reader| {
            let kind = reader.i8("resource type")?;
            let name = reader.string("resource name")?;
            let changes = reader.array("configurations", ANY_COUNT, 2, |reader| {
                let key = reader.string("configuration key")?;
                let operation = if replace { 0 } else { reader.i8("operation")? };
                let value = reader.nullable_string("configuration value")?;
                reader.skip_tags()?;
                Ok((key, operation, value))
            })?;
            reader.skip_tags()?;
            Ok(AlterResource {
                kind,
                name,
                changes,
            })
        })?;
        let validate_only = reader.bool("validate_only")?;
        reader.skip_tags()?;
        Ok(Self {
            resources,
            validate_only,
            replace,
        })
    }
}

/// ListConfigResources (KIP-1142).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ListConfigResourcesRequest {
    /// The resource types; empty for all.
    pub(crate) kinds: Vec<i8>,
}

impl ListConfigResourcesRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let mut kinds = Vec::new();
        if version >= 1 {
            kinds = reader.array("resource types", ANY_COUNT, 1, |reader| {
                reader.i8("resource type")
            })?;
        }
        reader.skip_tags()?;
        Ok(Self { kinds })
    }
}
