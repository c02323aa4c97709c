//! A deserializer that reads nothing, and records what a type asks for. [`search`] steers its passes.

mod samples;
mod search;

use std::any::type_name;
use std::collections::VecDeque;

use serde::de::{self, DeserializeSeed, IntoDeserializer as _, Visitor};

pub(super) use self::search::trace;
use self::search::{Trace, TypeKey};
use super::shape::{Kind, Path, Shape};

/// Maximum nesting of types.
const MAX_DEPTH: usize = 96;

type Error = de::value::Error;
type Names = &'static [&'static str];
/// A field, variant or element: its steps from the place around it, and the end of its name.
type Part = (Path, String);

/// A place in the traced value.
pub(crate) struct At<'a> {
    trace: &'a mut Trace,
    path: Path,
    place: String,
    /// The types around this place, each with the length of its path.
    within: Vec<(TypeKey, usize)>,
    /// Whether one of the enclosing types contains itself. Its outer occurrence is already being
    /// traced, so lists are empty here and no further places are planned.
    is_repeated: bool,
}

impl<'a> At<'a> {
    fn root(trace: &'a mut Trace, name: &str) -> Self {
        Self {
            trace,
            path: Path::new(),
            place: name.to_owned(),
            within: Vec::new(),
            is_repeated: false,
        }
    }

    /// Records the shape of this place if it is new, and plans a visit of each of its parts.
    fn note(&mut self, kind: Kind, names: Names, parts: &[Part]) {
        if self.trace.shapes.0.contains_key(&self.path) {
            return;
        }
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let place = self.place.clone();
        let shape = Shape { kind, place, names };
        self.trace.shapes.0.insert(self.path.clone(), shape);
        for (steps, label) in parts.iter().filter(|_| !self.is_repeated) {
            let place = (self.path_to(steps), format!("{}{label}", self.place));
            self.trace.pending.push_back(place);
        }
    }

    fn path_to(&self, steps: &[u32]) -> Path {
        [&self.path, steps].concat()
    }

    /// Enters the type `T`, and returns how often it surrounds this place already.
    fn enter<T>(&mut self, name: &'static str) -> Result<usize, Error> {
        let (key, depth) = ((type_name::<T>(), name), self.path.len());
        let is_same = |(other, at): &&(TypeKey, usize)| *other == key && *at < depth;
        let repeats = self.within.iter().filter(is_same).count();
        // Detect recursion. A named type is recursive at its first repetition. A container has no
        // serde name and may simply be nested, so it counts only at its second. This rule is needed
        // for a recursive `transparent` type, which shows no name of its own, but only its
        // container.
        self.is_repeated |= repeats > usize::from(name.is_empty());
        self.within.push((key, depth));
        if self.within.len() <= MAX_DEPTH {
            return Ok(repeats);
        }
        if !self.is_repeated {
            self.trace.too_deep.insert(self.place.clone());
        }
        Err(de::Error::custom("too deep"))
    }

    /// The next step towards the target, if the way leads through this place.
    fn next_step(&self) -> Option<u32> {
        let rest = self.trace.target.strip_prefix(&self.path[..])?;
        rest.first().copied()
    }

    /// The number of elements to give the container at this place. It is picked from `lengths` if
    /// the container neither leads to the target nor lies inside it.
    fn length(&self, lengths: &[usize]) -> usize {
        if self.is_repeated {
            0
        } else if self.next_step().is_some() || self.path.starts_with(&self.trace.target) {
            1
        } else {
            self.pick(lengths)
        }
    }

    fn pick<T: Copy>(&self, options: &[T]) -> T {
        options[self.trace.pick(&self.path, options.len())]
    }

    fn integer<T: TryFrom<i32> + Default>(&self) -> T {
        T::try_from(self.pick(samples::INTEGERS)).unwrap_or_default()
    }

    /// Runs `visit` on a part, and notes if that fails on the way to the target.
    fn descend<T>(
        &mut self,
        (steps, label): &Part,
        visit: impl FnOnce(At<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let path = self.path_to(steps);
        self.trace.visited.insert(path.clone());
        let visited = visit(At {
            trace: self.trace,
            path: path.clone(),
            place: format!("{}{label}", self.place),
            within: self.within.clone(),
            is_repeated: self.is_repeated,
        });
        let Trace {
            target, rejected, ..
        } = &mut *self.trace;
        if visited.is_err() && !target.starts_with(&path) && rejected.last() != Some(&path) {
            rejected.push(path);
        }
        visited
    }

    fn fields<'de, V: Visitor<'de>>(
        mut self,
        count: usize,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let part = |(index, step): (usize, u32)| {
            let name = names.get(index);
            let label = name.map_or_else(|| format!(".{index}"), |name| format!(".{name}"));
            (if count == 1 { vec![] } else { vec![step] }, label)
        };
        let mut parts: Vec<Part> = (0..count).zip(0..).map(part).collect();
        if count != 1 {
            self.note(Kind::Fields(count), names, &parts);
        }
        if count != 1 && !names.is_empty() {
            self.trace.structs.insert(self.path.clone());
            let is_alone =
                |step: &u32| self.trace.alone.get(&self.path_to(&[*step])) == Some(&true);
            if let Some(step) = self.next_step().filter(is_alone) {
                parts.retain(|(steps, _)| steps[..] == [step]);
                return visitor.visit_map(Alone(Parts::new(self, parts), step));
            }
        }
        let mut parts = Parts::new(self, parts);
        let value = visitor.visit_seq(&mut parts)?;
        // serde lists a field's aliases as further fields, which the visitor does not ask for.
        for (steps, _) in &parts.left {
            let path = parts.at.path_to(steps);
            parts.at.trace.visited.insert(path);
        }
        Ok(value)
    }

    /// The elements, each made of `parts`. A map's element is a pair, as in a list of pairs.
    fn sequence(mut self, parts: &[&[u32]]) -> Parts<'a> {
        let parts = parts.iter().map(|steps| (steps.to_vec(), "[]".to_owned()));
        let parts: Vec<Part> = parts.collect();
        self.note(Kind::Sequence, &[], &parts);
        let elements = vec![parts; self.length(samples::LENGTHS)].concat();
        Parts::new(self, elements)
    }
}

macro_rules! leaves {
    ($at:ident; $($method:ident: $kind:expr, $visit:ident($($value:expr)?);)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let mut $at = self;
            $at.note($kind, &[], &[]);
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for At<'_> {
    type Error = Error;

    leaves! {
        at;
        deserialize_bool: Kind::Bool, visit_bool(at.pick(samples::BOOLS));
        deserialize_u8: Kind::Byte, visit_u8(at.integer());
        deserialize_i8: Kind::Byte, visit_i8(at.integer());
        deserialize_u16: Kind::Unsigned, visit_u16(at.integer());
        deserialize_u32: Kind::Unsigned, visit_u32(at.integer());
        deserialize_u64: Kind::Unsigned, visit_u64(at.integer());
        deserialize_u128: Kind::Unsigned, visit_u128(at.integer());
        deserialize_i16: Kind::Signed, visit_i16(at.integer());
        deserialize_i32: Kind::Signed, visit_i32(at.integer());
        deserialize_i64: Kind::Signed, visit_i64(at.integer());
        deserialize_i128: Kind::Signed, visit_i128(at.integer());
        deserialize_f32: Kind::F32, visit_f32(at.pick(samples::FLOATS));
        deserialize_f64: Kind::F64, visit_f64(at.pick(samples::FLOATS).into());
        deserialize_char: Kind::Sequence, visit_char(at.pick(samples::CHARS));
        deserialize_str: Kind::Sequence, visit_str(at.pick(samples::TEXTS));
        deserialize_string: Kind::Sequence, visit_str(at.pick(samples::TEXTS));
        deserialize_bytes: Kind::Sequence, visit_bytes(&vec![1; at.pick(samples::BYTES)]);
        deserialize_byte_buf: Kind::Sequence, visit_bytes(&vec![1; at.pick(samples::BYTES)]);
        deserialize_unit: Kind::Fields(0), visit_unit();
        deserialize_any: Kind::Any, visit_unit();
        deserialize_identifier: Kind::Any, visit_unit();
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // A struct ignores an index at which it has no field.
        if self.trace.alone.contains_key(&self.path) {
            return visitor.visit_unit();
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.enter::<V::Value>("")?;
        let content = (vec![0], String::new());
        self.note(Kind::Option, &[], std::slice::from_ref(&content));
        if self.length(&[0, 1]) == 0 {
            return visitor.visit_none();
        }
        self.descend(&content, |at| visitor.visit_some(at))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter::<V::Value>(name)?;
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.enter::<V::Value>("")?;
        visitor.visit_seq(self.sequence(&[&[0]]))
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.enter::<V::Value>("")?;
        visitor.visit_map(self.sequence(&[&[0, 0], &[0, 1]]))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, n: usize, visitor: V) -> Result<V::Value, Error> {
        self.fields(n, &[], visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter::<V::Value>(name)?;
        self.fields(count, &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter::<V::Value>(name)?;
        self.fields(fields.len(), fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (key, repeats) = (
            (type_name::<V::Value>(), name),
            self.enter::<V::Value>(name)?,
        );
        let part = |(index, name)| (vec![index], format!("::{name}"));
        let parts: Vec<Part> = (0..).zip(variants).map(part).collect();
        self.note(Kind::Enum, variants, &parts);
        let built = self.trace.built.get(&key).copied();
        let shift = if self.is_repeated && built.is_some() {
            0
        } else {
            self.trace.pick(&self.path, parts.len())
        };
        let mut indexes = (0..).zip(&parts).cycle();
        let chosen = match self.next_step() {
            Some(step) => indexes.take(parts.len()).find(|(index, _)| *index == step),
            // Fail if the enum is nested in itself and no variant has been built yet: the variants
            // tried so far contain the enum again.
            None if built.is_none() && repeats > 1 => None,
            None => indexes.nth(built.map_or(0, |index| index as usize) + shift),
        };
        let (index, part) = chosen.ok_or_else(|| de::Error::custom("no variant"))?;
        let value = self.descend(part, |at| visitor.visit_enum(Variant(at, index)))?;
        self.trace.built.entry(key).or_insert(index);
        Ok(value)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The remaining fields or elements of `at`.
struct Parts<'a> {
    at: At<'a>,
    left: VecDeque<Part>,
}

impl<'a> Parts<'a> {
    fn new(at: At<'a>, parts: Vec<Part>) -> Self {
        let left = parts.into();
        Self { at, left }
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let next = self.left.pop_front();
        next.map(|part| self.at.descend(&part, |at| seed.deserialize(at)))
            .transpose()
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let value = de::SeqAccess::next_element_seed(self, seed)?;
        value.ok_or_else(|| de::Error::custom("no value"))
    }

    /// Visits the value first if the target is in it, so that no key is needed to get there.
    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Error> {
        if self.left.len() < 2 {
            return Ok(None);
        }
        if !self.at.trace.target.starts_with(&self.at.path_to(&[0, 1])) {
            return Ok(Some((
                self.next_value_seed(key)?,
                self.next_value_seed(value)?,
            )));
        }
        self.left.swap(0, 1);
        let value = self.next_value_seed(value)?;
        Ok(Some((self.next_value_seed(key)?, value)))
    }
}

/// A struct as a map with only the field of this index.
struct Alone<'a>(Parts<'a>, u32);

impl<'de> de::MapAccess<'de> for Alone<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        let index = u64::from(self.1).into_deserializer();
        let key = (!self.0.left.is_empty()).then(|| seed.deserialize(index));
        key.transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.0.next_value_seed(seed)
    }
}

struct Variant<'a>(At<'a>, u32);

impl<'de, 'a> de::EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = At<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, At<'a>), Error> {
        Ok((seed.deserialize(self.1.into_deserializer())?, self.0))
    }
}

impl<'de> de::VariantAccess<'de> for At<'_> {
    type Error = Error;

    fn unit_variant(mut self) -> Result<(), Error> {
        self.note(Kind::Fields(0), &[], &[]);
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.fields(count, &[], visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.fields(fields.len(), fields, visitor)
    }
}
