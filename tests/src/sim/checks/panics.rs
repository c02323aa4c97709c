//! Collects panics in the code under test. A panic ends only its own task, so the run might not
//! notice it otherwise.

use std::cell::RefCell;
use std::panic::PanicHookInfo;
use std::sync::Once;

/// Libraries that are expected to panic. openraft does so in builds with assertions, and the
/// supervisor rebuilds its core. redb does so on some kinds of corruption, which the writer treats
/// as a disk failure.
const EXPECTED: [&str; 2] = ["/openraft-", "/redb-"];
/// Nothing restarts a replication task of openraft.
const UNSUPERVISED: &str = "/src/replication/";

thread_local! {
    /// The panics of this thread's current run, if there is one.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

static HOOK: Once = Once::new();

/// Collects the panics of this thread until it is dropped.
pub(crate) struct Collector;

impl Collector {
    pub(crate) fn start() -> Self {
        HOOK.call_once(|| {
            let before = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |info| {
                if !note(info) {
                    before(info);
                }
            }));
        });
        PANICS.set(Some(Vec::new()));
        Self
    }

    /// The locations of unexpected panics, and the number of all panics.
    pub(crate) fn read(&self) -> (Vec<String>, usize) {
        let all = PANICS.with_borrow(|panics| panics.clone().unwrap_or_default());
        let count = all.len();
        let expected = |place: &String| {
            EXPECTED.iter().any(|library| place.contains(library)) && !place.contains(UNSUPERVISED)
        };
        (all.into_iter().filter(|p| !expected(p)).collect(), count)
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        PANICS.set(None);
    }
}

fn note(info: &PanicHookInfo<'_>) -> bool {
    PANICS
        .try_with(|panics| {
            panics.try_borrow_mut().is_ok_and(|mut panics| {
                let Some(panics) = panics.as_mut() else {
                    return false;
                };
                let place = info.location().map(ToString::to_string);
                let payload = info.payload();
                let text = payload.downcast_ref::<&str>().copied();
                let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
                let what = text.unwrap_or_default();
                panics.push(format!("{}: {what}", place.unwrap_or_default()));
                true
            })
        })
        .unwrap_or(false)
}
