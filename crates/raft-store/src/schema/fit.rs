//! Checks bytes against the recorded shapes of a type that this build no longer has.

use super::record::PLAIN;
use super::shape::{Kind, Shapes};

/// Maximum length of an integer in postcard, in bytes.
const MAX_VARINT_BYTES: usize = 19;

/// Takes an integer. One beyond 64 bits saturates.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut ends = bytes.iter().take(MAX_VARINT_BYTES);
    let digits = bytes.split_off(..=ends.position(|byte| byte & 0x80 == 0)?)?;
    let push = |sum: u64, byte: &u8| sum.saturating_mul(128) | u64::from(byte & 0x7f);
    Some(digits.iter().rev().fold(0, push))
}

impl Shapes {
    /// Whether a plain record is a value of these shapes, and uses no place that they lack. The
    /// shapes know neither the width of an integer nor what a `Deserialize` validates.
    pub(crate) fn fit(&self, plain: &[u8]) -> bool {
        let Some((&PLAIN, mut bytes)) = plain.split_first() else {
            return false;
        };
        self.take(&[], &mut bytes).is_some() && bytes.is_empty()
    }

    fn take(&self, path: &[u32], bytes: &mut &[u8]) -> Option<()> {
        let part = |steps: &[u32]| [path, steps].concat();
        let skip = |bytes: &mut &[u8], length: usize| bytes.split_off(..length).map(drop);
        match self.0.get(path)?.kind {
            Kind::Bool | Kind::Byte => skip(bytes, 1),
            Kind::F32 => skip(bytes, 4),
            Kind::F64 => skip(bytes, 8),
            Kind::Unsigned | Kind::Signed => varint(bytes).map(drop),
            Kind::Option => match varint(bytes)? {
                0 => Some(()),
                1 => self.take(&part(&[0]), bytes),
                _ => None,
            },
            Kind::Enum => self.take(&part(&[u32::try_from(varint(bytes)?).ok()?]), bytes),
            Kind::Fields(count) => (0..)
                .take(count)
                .try_for_each(|step| self.take(&part(&[step]), bytes)),
            Kind::Sequence => {
                let length = usize::try_from(varint(bytes)?).ok();
                let length = length.filter(|length| *length <= bytes.len())?;
                let mut parts = vec![part(&[0])];
                if !self.0.contains_key(&parts[0]) {
                    parts = vec![part(&[0, 0]), part(&[0, 1])];
                }
                if !self.0.contains_key(&parts[0]) {
                    return skip(bytes, length);
                }
                let mut elements = parts.iter().cycle().take(length * parts.len());
                elements.try_for_each(|path| self.take(path, bytes))
            }
            Kind::Any => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::schema::record;

    #[test]
    fn a_value_fits_unless_it_uses_an_appended_variant() {
        #[derive(Deserialize)]
        enum Old {
            Allow,
            Deny,
        }
        #[derive(Serialize)]
        enum New {
            _Allow,
            Deny,
            Audit,
        }
        type Around<T> = (String, i64, f32, BTreeMap<u8, Vec<Option<T>>>);
        let shapes = Shapes::of::<Around<Old>>();
        let encode = |rule| {
            let rules = BTreeMap::from([(200, vec![None, Some(rule)])]);
            let value: Around<New> = ("text".to_owned(), i64::MIN, 0.5, rules);
            record::plain(&value, usize::MAX).unwrap()
        };
        let unchanged = encode(New::Deny);
        assert!(shapes.fit(&unchanged));
        assert!(!shapes.fit(&encode(New::Audit)));
        assert!(!shapes.fit(&unchanged[..unchanged.len() - 1]));
        assert!(!shapes.fit(&[&unchanged[..], &[0]].concat()));
    }
}
