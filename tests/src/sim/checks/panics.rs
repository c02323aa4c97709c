//! Collects panics in the code under test. A panic ends only its own task, so the run might not
//! notice it otherwise.

use std::cell::RefCell;
use std::panic::PanicHookInfo;
use std::sync::Once;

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

    /// The location and the message of the first panic.
    pub(crate) fn first(&self) -> Option<String> {
        PANICS.with_borrow(|panics| panics.as_ref()?.first().cloned())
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
