//! Declares each configuration key in one row:
//!
//! ```text
//! /// The field's documentation.
//! ping_interval_ms: Option<u64>, MILLIS, "The help of the flag",
//!     within 10..=60_000, sets coordinator.swim.ping_interval, preset Wan;
//! ```
//!
//! The first line gives the field, its [`Kind`] and its help. `rivven-node` derives the variable and
//! the flag from them. The rest is optional, and only for numbers and switches:
//!
//! - `within` is the range that validation allows.
//! - `sets` is the option in [`Tuning`] and [`Resolved`] that takes the value. What the option holds
//!   before is the default, and what it holds in the end is the effective value.
//! - `shows` replaces both if a rule in `tuning.rs` checks the value and sets the option.
//! - `preset` names the presets that change the default.
//!
//! docs/reference/node-config.md is generated from the rows. It takes the range from `within`, and the
//! default from the effective configuration. If those do not say it all, end the documentation with a
//! sentence that begins with `Range: `, one that begins with `Default: `, or both in that order. The
//! paragraphs after the first of a section's documentation go there too.

use std::any::Any;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::checker::Checker;
use super::keys::{Key, Kind};
use super::tuning::Tuning;
use super::{ListenerSettings, Resolved};

/// Paths, each with the name of its key.
pub(super) type Paths<'a> = Vec<(&'static str, &'a mut PathBuf)>;

/// What follows from the rows of a section.
pub(super) trait Declared {
    fn keys() -> Vec<Key>;
    /// Checks the ranges, and copies the values that are set into `tuning`.
    fn apply(&self, check: &Checker<'_>, tuning: &mut Tuning);
    /// Copies the effective values back.
    fn show(&mut self, resolved: &Resolved);
    /// Adds the paths that are set.
    fn paths<'a>(&'a mut self, paths: &mut Paths<'a>);
}

impl<T: Declared> Declared for Option<T> {
    fn keys() -> Vec<Key> {
        T::keys()
    }

    fn apply(&self, check: &Checker<'_>, tuning: &mut Tuning) {
        self.iter().for_each(|given| given.apply(check, tuning));
    }

    fn show(&mut self, resolved: &Resolved) {
        self.iter_mut().for_each(|given| given.show(resolved));
    }

    fn paths<'a>(&'a mut self, paths: &mut Paths<'a>) {
        self.iter_mut().for_each(|given| given.paths(paths));
    }
}

/// Implements [`Declared`] for a struct with these rows and sections.
macro_rules! rows {
    ($name:ident $prefix:expr, [$($section:ident: $section_type:ty),*], $(
        $(#[$attribute:meta])*
        $field:ident: $type:ty, $kind:ident $(($($argument:expr),*))?, $help:literal
        $(, within $range:expr)?
        $(, sets $($set:ident).+)?
        $(, shows $($shown:ident).+)?
        $(, preset $($preset:ident)+)?;
    )*) => {
        #[allow(unused, reason = "not every row has every part")]
        const _: () = {
            use std::marker::PhantomData;

            use $crate::settings::checker::Checker;
            use $crate::settings::declare::{self, Declared, Paths};
            use $crate::settings::keys::{Key, Kind};
            use $crate::settings::tuning::Tuning;
            use $crate::settings::{Preset, Resolved};

            impl Declared for $name {
                fn keys() -> Vec<Key> {
                    let mut keys = vec![$(Key {
                        name: concat!($prefix, stringify!($field)),
                        kind: Kind::$kind $(($($argument),*))?,
                        help: $help,
                        range: None $(.or_else(|| declare::bounds(PhantomData::<$type>, &($range))))?,
                        presets: &[$($(Preset::$preset),+)?],
                    }),*];
                    $(keys.extend(<$section_type>::keys());)*
                    keys
                }

                fn apply(&self, check: &Checker<'_>, tuning: &mut Tuning) {
                    $(
                        let key = concat!("cluster.", $prefix, stringify!($field));
                        let (kind, value) = (Kind::$kind $(($($argument),*))?, &self.$field);
                        $(let value = &check.within(*value, key, $range);)?
                        $(declare::copy(kind, value, &mut tuning.$($set).+);)?
                    )*
                    $(self.$section.apply(check, tuning);)*
                }

                fn show(&mut self, resolved: &Resolved) {
                    $(
                        let (kind, value) = (Kind::$kind $(($($argument),*))?, &mut self.$field);
                        $(declare::copy(kind, &resolved.$($set).+, value);)?
                        $(declare::copy(kind, &resolved.$($shown).+, value);)?
                    )*
                    $(self.$section.show(resolved);)*
                }

                fn paths<'a>(&'a mut self, paths: &mut Paths<'a>) {
                    $(declare::add_paths(concat!($prefix, stringify!($field)), &mut self.$field, paths);)*
                    $(self.$section.paths(paths);)*
                }
            }
        };
    };
}

/// Declares the struct of a section.
macro_rules! section {
    ($(#[$attribute:meta])* $name:ident $section:literal { $($rows:tt)* }) => {
        $crate::settings::declare::fields! {
            #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
            #[serde(deny_unknown_fields)]
            #[non_exhaustive]
            $(#[$attribute])*
            pub struct $name {} $($rows)*
        }
        $crate::settings::declare::rows! { $name concat!($section, "."), [], $($rows)* }
    };
}

/// Declares `ClusterConfig`, and `Section`, which deserializes it without the key `cluster`.
macro_rules! cluster_config {
    (
        $(#[$attribute:meta])*
        keys { $($rows:tt)* }
        sections { $($(#[$section_attribute:meta])* $section:ident: $type:ty;)* }
    ) => {
        $crate::settings::declare::fields! {
            $(#[$attribute])*
            #[derive(Debug, Clone, Default, serde::Serialize)]
            #[non_exhaustive]
            pub struct ClusterConfig {
                $($(#[$section_attribute])* pub $section: $type,)*
                #[serde(skip)]
                origin: origin::Origin,
            }
            $($rows)*
        }
        $crate::settings::declare::fields! {
            #[derive(serde::Deserialize)]
            #[serde(remote = "ClusterConfig", deny_unknown_fields)]
            struct Section {
                $(#[serde(default, deserialize_with = "lenient::or_default")] $section: $type,)*
                #[serde(skip)]
                origin: origin::Origin,
            }
            $($rows)*
        }
        $crate::settings::declare::rows! { ClusterConfig "", [$($section: $type),*], $($rows)* }
    };
}

/// Declares a struct with a field for each row, followed by the fields in the braces.
macro_rules! fields {
    ($(#[$attribute:meta])* $visibility:vis struct $name:ident { $($more:tt)* } $(
        $(#[$field_attribute:meta])*
        $field:ident: $type:ty, $kind:ident $(($($argument:expr),*))?, $help:literal
        $(, within $range:expr)?
        $(, sets $($set:ident).+)?
        $(, shows $($shown:ident).+)?
        $(, preset $($preset:ident)+)?;
    )*) => {
        $(#[$attribute])*
        $visibility struct $name {
            $(
                $(#[$field_attribute])*
                $(#[doc = ""] #[doc = concat!(" Validation allows `", stringify!($range), "`.")])?
                $visibility $field: $type,
            )*
            $($more)*
        }
    };
}

pub(super) use {cluster_config, fields, rows, section};

/// Adds the paths in `field`, if its type has any.
pub(super) fn add_paths<'a>(key: &'static str, field: &'a mut dyn Any, paths: &mut Paths<'a>) {
    let found: Vec<&mut Option<PathBuf>> = if field.is::<Option<PathBuf>>() {
        field.downcast_mut().into_iter().collect()
    } else {
        let listeners = field.downcast_mut::<Vec<ListenerSettings>>();
        listeners
            .into_iter()
            .flatten()
            .flat_map(ListenerSettings::files_mut)
            .collect()
    };
    paths.extend(found.into_iter().flatten().map(|path| (key, path)));
}

/// The lowest and the highest value of a field with the type `Option<T>`. The first argument gives the
/// literals in `range` that type.
pub(super) fn bounds<T: Number>(
    _: PhantomData<Option<T>>,
    range: &RangeInclusive<T>,
) -> Option<(u64, u64)> {
    range.start().get(1).zip(range.end().get(1))
}

/// Copies a key's value to its option, or the other way. `None` changes nothing.
pub(super) fn copy(kind: Kind, from: &impl Number, to: &mut impl Number) {
    let unit = match kind {
        Kind::Time(unit, _) => millis(unit),
        _ => 1,
    };
    if let Some(number) = from.get(unit) {
        to.set(number, unit);
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A value that a key holds as a number. A duration counts in `unit` milliseconds.
pub(super) trait Number {
    fn get(&self, unit: u64) -> Option<u64>;
    fn set(&mut self, number: u64, unit: u64);
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Number for $type {
            fn get(&self, _: u64) -> Option<u64> {
                u64::try_from(*self).ok()
            }

            fn set(&mut self, number: u64, _: u64) {
                *self = number.try_into().unwrap_or(Self::MAX);
            }
        }
    )*};
}

integers!(u32, u64, usize);

impl Number for bool {
    fn get(&self, _: u64) -> Option<u64> {
        Some((*self).into())
    }

    fn set(&mut self, number: u64, _: u64) {
        *self = number != 0;
    }
}

impl Number for Duration {
    fn get(&self, unit: u64) -> Option<u64> {
        Some(millis(*self) / unit)
    }

    fn set(&mut self, number: u64, unit: u64) {
        *self = Self::from_millis(number.saturating_mul(unit));
    }
}

impl<T: Number + Default> Number for Option<T> {
    fn get(&self, unit: u64) -> Option<u64> {
        self.as_ref()?.get(unit)
    }

    fn set(&mut self, number: u64, unit: u64) {
        self.get_or_insert_default().set(number, unit);
    }
}
