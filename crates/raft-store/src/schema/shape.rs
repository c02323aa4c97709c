//! The shape of a type as postcard encodes it, and the changes of it that alter what stored bytes
//! mean.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A place in a value: the index of each field, variant or element on the way to it. A newtype or a
/// struct of one field is no step, because it encodes as its content.
pub(super) type Path = Vec<u32>;

/// The types of one kind encode alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Bool,
    Byte,
    Unsigned,
    Signed,
    F32,
    F64,
    /// A list, a map, a string or bytes.
    Sequence,
    Option,
    /// A struct or a tuple with this many fields.
    Fields(usize),
    Enum,
    /// A type that needs a self-describing format.
    Any,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    pub(super) kind: Kind,
    /// The place by name, such as `Command::Put.key`, for messages.
    pub(super) place: String,
    /// The names of the fields or variants.
    pub(super) names: Vec<String>,
}

/// What is known of each place in a type. [`Shapes::trace`] names the places that are missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shapes(pub(super) BTreeMap<Path, Shape>);

impl Shapes {
    pub(crate) fn of<T: DeserializeOwned>() -> Self {
        Self::trace::<T>().0
    }

    /// Also returns the names of the places that could not be reached.
    pub(crate) fn trace<T: DeserializeOwned>() -> (Self, Vec<String>) {
        let name = std::any::type_name::<T>();
        let is_plain = !name.contains(['<', '(', '[']);
        let short = name.rsplit("::").next().filter(|_| is_plain);
        super::tracer::trace(short.unwrap_or(name), |at| T::deserialize(at).is_ok())
    }

    /// Names a part of the type that postcard can write but never read.
    pub(crate) fn unsupported(&self) -> Option<String> {
        let shape = self.0.values().find(|shape| shape.kind == Kind::Any)?;
        Some(format!(
            "{} needs a self-describing format, as serde's `untagged`, `tag` and `flatten` do, \
             and postcard cannot decode it",
            shape.place
        ))
    }

    /// The fields that `earlier` lacks although it has the enclosing type. They are missing because
    /// the build that recorded `earlier` stopped tracing at a field that rejected its placeholder.
    pub(crate) fn unrecorded(&self, earlier: &Self) -> Vec<String> {
        let has = |path: &[u32]| earlier.0.contains_key(path);
        let is_cut = |path: &Path| match path.split_last() {
            Some((&step, parent)) if step > 0 && !has(path) => match earlier.0.get(parent) {
                Some(around) => matches!(around.kind, Kind::Fields(_)),
                // The element of a map has no shape of its own.
                None => has(&[parent, &[0]].concat()),
            },
            _ => false,
        };
        let cut = self.0.iter().filter(|(path, _)| is_cut(path));
        cut.map(|(_, shape)| shape.place.clone()).collect()
    }

    /// The first difference by which bytes of the `earlier` type would be misread as this one.
    /// Renaming, widening an integer and appending a variant do not count as differences.
    pub(crate) fn conflict(&self, earlier: &Self) -> Option<String> {
        self.0.iter().find_map(|(path, now)| {
            let (before, place) = (earlier.0.get(path)?, &now.place);
            // postcard could never read a type of the kind `Any`, so replacing it loses no data.
            if before.kind != now.kind && before.kind != Kind::Any {
                return Some(format!(
                    "{place} was {:?} and is {:?}",
                    before.kind, now.kind
                ));
            }
            before.names.iter().enumerate().find_map(|(was, name)| {
                let is = now.names.iter().position(|other| other == name)?;
                (is != was)
                    .then(|| format!("{name} in {place} has moved from position {was} to {is}"))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(dead_code, reason = "only the types' shapes are used")]

    use rivven_core_types::NodeName;

    use super::*;

    #[derive(Deserialize)]
    enum Old {
        Add(u32),
        Move { from: NodeName, to: NodeName },
        Batch(Vec<Self>, BTreeMap<String, Option<u64>>),
    }

    #[test]
    fn only_a_change_that_misreads_stored_bytes_is_a_conflict() {
        #[derive(Deserialize)]
        enum Compatible {
            Increase { by: u64 },
            Move(String, String),
            Batch(Vec<Self>, Vec<(String, Option<u64>)>),
            Appended,
        }
        #[derive(Deserialize)]
        enum Inserted {
            Add(u32),
            Double,
            Move,
        }
        #[derive(Deserialize)]
        enum Swapped {
            Add(u32),
            Move { to: NodeName, from: NodeName },
        }
        #[derive(Deserialize)]
        enum Retyped {
            Add(u32),
            Move(String, String),
            Batch(Vec<Self>, BTreeMap<String, Option<i64>>),
        }
        let old = Shapes::of::<Old>();
        assert_eq!(Shapes::of::<Compatible>().conflict(&old), None);
        assert_eq!(old.conflict(&Shapes::of::<Compatible>()), None);
        for (shapes, expected) in [
            (Shapes::of::<Inserted>(), "Move in Inserted has moved"),
            (Shapes::of::<Swapped>(), "from in Swapped::Move has moved"),
            (Shapes::of::<Retyped>(), "was Unsigned and is Signed"),
        ] {
            let conflict = shapes.conflict(&old).unwrap();
            assert!(conflict.contains(expected), "{conflict}");
        }
    }
}
