//! Plans the tracer's passes, so that each place of a type is reached or reported.
//!
//! Every pass has one target. It takes the variants that lead there, and must build a value for each
//! field that precedes the way. If such a field rejects its placeholder, the next pass asks a struct
//! for the wanted field alone. A tuple cannot skip a field, so there the passes try other
//! placeholders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rivven_core_types::wire;

use super::At;
use crate::schema::shape::{Path, Shapes};

/// Maximum number of passes over one type.
const MAX_PASSES: usize = 32_768;
/// Maximum number of passes for one target.
const MAX_TARGET_PASSES: usize = 512;
/// How often a rejected place gets other placeholders before the place around it does.
const MAX_TRIES: u32 = 40;

/// A type by its name in Rust and its name in serde, which is empty for a container.
pub(super) type TypeKey = (&'static str, &'static str);

#[derive(Default)]
pub(super) struct Trace {
    pub(super) shapes: Shapes,
    pub(super) target: Path,
    /// The places that a pass has reached, or that have turned out not to exist.
    pub(super) visited: BTreeSet<Path>,
    /// The places that are known to exist, with their names.
    pub(super) pending: VecDeque<(Path, String)>,
    /// The places that are nested too deeply.
    pub(super) too_deep: BTreeSet<String>,
    /// The places of this pass that have failed before the target, from the innermost outwards.
    pub(super) rejected: Vec<Path>,
    /// The first variant of each enum for which a value was built.
    pub(super) built: BTreeMap<TypeKey, u32>,
    /// The structs with named fields.
    pub(super) structs: BTreeSet<Path>,
    /// The fields that a pass requests from their struct without the other fields. The value is
    /// false once that has failed.
    pub(super) alone: BTreeMap<Path, bool>,
    /// How often each place was given other placeholders.
    attempts: BTreeMap<Path, u32>,
    passes: usize,
}

/// Returns the shapes of a type, and the names of the places that could not be traced.
pub(crate) fn trace(name: &str, pass: fn(At<'_>) -> bool) -> (Shapes, Vec<String>) {
    let mut trace = Trace::default();
    let run = |trace: &mut Trace| {
        trace.rejected.clear();
        trace.passes += 1;
        pass(At::root(trace, name));
    };
    run(&mut trace);
    // The easy places come first: they show which variants of an enum can be built.
    let (mut hard, mut missed) = (VecDeque::new(), Vec::new());
    loop {
        if let Some(place) = trace.pending.pop_front() {
            if !trace.reach(&place.0, 1, run) {
                hard.push_back(place);
            }
        } else if let Some(place) = hard.pop_front() {
            if !trace.reach(&place.0, MAX_TARGET_PASSES, run) {
                missed.push(place);
            }
        } else {
            break;
        }
    }
    missed.retain(|(path, _)| !trace.visited.contains(path));
    let missed = missed.into_iter().map(|(_, place)| place);
    (trace.shapes, missed.chain(trace.too_deep).collect())
}

impl Trace {
    /// Runs up to `passes` passes, and returns whether `target` has been reached.
    fn reach(&mut self, target: &Path, passes: usize, run: impl Fn(&mut Self)) -> bool {
        self.target.clone_from(target);
        let mut tries = BTreeMap::new();
        for done in 0..passes {
            let is_over = self.visited.contains(target) || self.passes >= MAX_PASSES;
            if is_over || done > 0 && !self.vary(&mut tries) {
                break;
            }
            run(self);
        }
        self.visited.contains(target)
    }

    /// Changes the next pass after one that has missed its target. False if nothing is left to try.
    fn vary(&mut self, tries: &mut BTreeMap<Path, u32>) -> bool {
        let Some((_, parent)) = self.rejected.last().and_then(|path| path.split_last()) else {
            // A hand-written visitor may not accept a field by its index.
            let on_the_way = |(field, is_alone): &(&Path, &mut bool)| {
                **is_alone && self.target.starts_with(field) && !self.visited.contains(*field)
            };
            let refused = self.alone.iter_mut().find(on_the_way);
            return refused.map(|(_, is_alone)| *is_alone = false).is_some();
        };
        if self.structs.contains(parent)
            && let Some(field) = self.target.get(..=parent.len())
            && !self.alone.contains_key(field)
        {
            self.alone.insert(field.to_vec(), true);
            return true;
        }
        for path in &self.rejected {
            let count = tries.entry(path.clone()).or_default();
            if *count < MAX_TRIES {
                *count += 1;
                tries.retain(|inner, _| inner == path || !inner.starts_with(path));
                *self.attempts.entry(path.clone()).or_default() += 1;
                return true;
            }
        }
        false
    }

    /// Picks one of `count` options at `path`. A place that was rejected steps through them in
    /// order. If a place around it was rejected, as when two fields must differ, they are shuffled.
    pub(super) fn pick(&self, path: &[u32], count: usize) -> usize {
        let attempts = |length: usize| {
            let place = &path[..length];
            let attempts = self.attempts.get(place);
            attempts
                .filter(|_| !self.target.starts_with(place))
                .copied()
        };
        let around: Vec<u32> = (0..path.len()).filter_map(attempts).collect();
        let shuffle = match around[..] {
            [] => 0,
            _ => wire::hash(0, &(around, path)) >> 48,
        };
        let pick = shuffle + u64::from(attempts(path.len()).unwrap_or(0));
        usize::try_from(pick).unwrap_or(0) % count.max(1)
    }
}
