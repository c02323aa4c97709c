//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// One condition of DescribeClientQuotas.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QuotaComponent {
    pub(crate) entity_type: StrBytes,
    pub(crate) match_type: i8,
    pub(crate) name: Option<StrBytes>,
}

/// DescribeClientQuotas.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DescribeQuotasRequest {
    pub(crate) components: Vec<QuotaComponent>,
    /// Whether to leave out entities with a type that no component names.
    pub(crate) strict: bool,
}

impl DescribeQuotasRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        let components = reader.array("components", ANY_COUNT, 3, |reader| {
            let component = QuotaComponent {
                entity_type: reader.string("entity type")?,
                match_type: reader.i8("match type")?,
                name: reader.nullable_string("match")?,
            };
            reader.end(component)
        })?;
        let strict = reader.bool("strict")?;
        reader.skip_tags()?;
        Ok(Self { components, strict })
    }
}

/// The changes to one entity.
#[derive(Debug, PartialEq)]
pub(crate) struct QuotaEntry {
    /// Each entity type with its name, or `None` for the default.
    pub(crate) entity: Vec<(StrBytes, Option<StrBytes>)>,
    /// Each key with its new value, or `None` to remove it.
    pub(crate) values: Vec<(StrBytes, Option<f64>)>,
}

/// AlterClientQuotas.
#[derive(Debug, PartialEq)]
pub(crate) struct AlterQuotasRequest {
    pub(crate) entries: Vec<QuotaEntry>,
    pub(crate) validate_only: bool,
}

impl AlterQuotasRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        let entries = reader.array("entries", ANY_COUNT, 3, |reader| {
            let entity = reader.array("entity", ANY_COUNT, 3, |reader| {
                let entity_type = reader.string("entity type")?;
                let name = reader.nullable_string("entity name")?;
                reader.end((entity_type, name))
            })?;
            let values = reader.array("operations", ANY_COUNT, 10, |reader| {
                let key = reader.string("quota key")?;
                let value = f64::from_bits(reader.i64("quota value")?.cast_unsigned());
                let value = (!reader.bool("remove")?).then_some(value);
                reader.end((key, value))
            })?;
            reader.end(QuotaEntry { entity, values })
        })?;
        let validate_only = reader.bool("validate_only")?;
        reader.skip_tags()?;
        Ok(Self {
            entries,
            validate_only,
        })
    }
}
