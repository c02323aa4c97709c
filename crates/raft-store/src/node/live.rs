//! The applied state, shared by the state machine and its readers.
//!
//! While a clone is cheap, commands are applied to a copy, and neither side waits for the other.
//! Otherwise the writer claims the state, waits for the active readers and takes it. New readers
//! then wait, except those inside another read, and get a turn between two slow commands.

mod costs;

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rivven_core_types::Unpoisoned;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;

pub(super) use self::costs::Costs;
use crate::runtime::{WatchSender, guard};

/// How long the writer keeps the state before readers get a turn, unless one command takes longer.
const SLICE: Duration = Duration::from_millis(2);
/// Maximum wait of the writer for readers to take their turn.
const TURN: Duration = Duration::from_millis(20);
/// How long a thread that is already reading another group's state waits for this group's writer.
/// The wait is bounded to avoid a deadlock: the other group's writer may wait for this thread,
/// while this group's writer waits for a thread that reads both states in the opposite order.
const NESTED_PATIENCE: Duration = Duration::from_millis(50);
/// How long a task blocks its worker before it hands the worker's other tasks over.
const BRIEF: Duration = Duration::from_millis(1);

thread_local! {
    /// The addresses of the states that this thread is reading.
    static READING: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
    /// Cleared once tokio has refused `block_in_place` on this thread.
    static MAY_HAND_OVER: Cell<bool> = const { Cell::new(true) };
}

pub(crate) struct Live<S> {
    slot: Mutex<Slot<S>>,
    /// Wakes the writer and blocked readers.
    threads: Condvar,
    /// Wakes waiting tasks.
    tasks: Notify,
    /// The edition of the state.
    pub(super) changes: WatchSender<u64>,
}

struct Slot<S> {
    /// `None` while the writer changes it in place.
    state: Option<Arc<S>>,
    /// How often the state has changed.
    edition: u64,
    /// How often the state was replaced by a restored one.
    generation: u64,
    readers: usize,
    /// Whether the writer waits for the readers to finish.
    is_claimed: bool,
    /// The readers that have had to wait since the last turn.
    waiters: usize,
    waiting_since: Option<Instant>,
    turn: u64,
}

/// Access to the state. The writer may wait for it, so never hold it across an `await`.
pub(super) struct Reading<'a, S> {
    pub(super) edition: u64,
    pub(super) generation: u64,
    // Dropped before `counted`, so that the writer finds the state unshared.
    state: Arc<S>,
    counted: Counted<'a, S>,
}

struct Counted<'a, S>(&'a Live<S>);

impl<S> Drop for Counted<'_, S> {
    fn drop(&mut self) {
        let mut slot = guard(&self.0.slot);
        slot.readers -= 1;
        if slot.readers == 0 && slot.is_claimed {
            self.0.threads.notify_all();
        }
    }
}

impl<S> Reading<'_, S> {
    pub(super) fn with<T>(self, query: impl FnOnce(&S) -> T) -> T {
        struct Inside;
        impl Drop for Inside {
            fn drop(&mut self) {
                READING.with_borrow_mut(Vec::pop);
            }
        }
        READING.with_borrow_mut(|reading| reading.push(self.counted.0.address()));
        let _inside = Inside;
        query(&self.state)
    }

    /// Keeps this version of the state. If it is still kept when the next command is applied, that
    /// command clones the state.
    pub(super) fn keep(self) -> Arc<S> {
        Arc::clone(&self.state)
    }
}

/// A reader on its way to the state, and the turn for which it is counted.
struct Waiter<'a, S>(&'a Live<S>, Option<u64>);

impl<'a, S> Waiter<'a, S> {
    fn attempt(&mut self, slot: &mut Slot<S>, is_impatient: bool) -> Option<Reading<'a, S>> {
        let may_pass = |reading: &Vec<usize>| {
            reading.contains(&self.0.address()) || is_impatient && !reading.is_empty()
        };
        let state = slot.state.as_ref();
        let Some(state) = state.filter(|_| !slot.is_claimed || READING.with_borrow(may_pass))
        else {
            if self.1.replace(slot.turn) != Some(slot.turn) {
                slot.waiters += 1;
                slot.waiting_since.get_or_insert_with(Instant::now);
            }
            return None;
        };
        slot.readers += 1;
        Some(Reading {
            edition: slot.edition,
            generation: slot.generation,
            state: Arc::clone(state),
            counted: Counted(self.0),
        })
    }

    fn block(&mut self, patience: Duration, is_impatient: bool) -> Option<Reading<'a, S>> {
        let live = self.0;
        let mut reading = None;
        let wait = live
            .threads
            .wait_timeout_while(guard(&live.slot), patience, |slot| {
                reading = self.attempt(slot, is_impatient);
                reading.is_none()
            });
        drop(wait);
        reading
    }
}

impl<S> Drop for Waiter<'_, S> {
    fn drop(&mut self) {
        let Some(turn) = self.1 else { return };
        let mut slot = guard(&self.0.slot);
        if slot.turn == turn {
            slot.waiters -= 1;
            if slot.waiters == 0 {
                slot.waiting_since = None;
                self.0.threads.notify_all();
            }
        }
    }
}

/// Runs `wait` so that the other tasks of this thread's worker go on, if it has one to hand over.
fn off_the_worker<T>(mut wait: impl FnMut() -> T) -> T {
    let is_multi = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if tokio::task::try_id().is_some()
        && Handle::try_current().is_ok_and(is_multi)
        && MAY_HAND_OVER.get()
    {
        // tokio refuses with a panic inside a `LocalSet`, and offers no way to ask beforehand.
        match catch_unwind(AssertUnwindSafe(|| tokio::task::block_in_place(&mut wait))) {
            Ok(value) => return value,
            Err(_) => MAY_HAND_OVER.set(false),
        }
    }
    wait()
}

impl<S> Live<S> {
    pub(super) fn new(state: Arc<S>) -> Self {
        let slot = Slot {
            state: Some(state),
            edition: 0,
            generation: 0,
            readers: 0,
            is_claimed: false,
            waiters: 0,
            waiting_since: None,
            turn: 0,
        };
        Self {
            slot: Mutex::new(slot),
            threads: Condvar::new(),
            tasks: Notify::new(),
            changes: WatchSender::new(0),
        }
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    pub(super) fn edition(&self) -> u64 {
        guard(&self.slot).edition
    }

    pub(super) fn generation(&self) -> u64 {
        guard(&self.slot).generation
    }

    /// Waits for the state without blocking the thread. Cancel-safe.
    pub(super) async fn read(&self) -> Reading<'_, S> {
        let mut waiter = Waiter(self, None);
        loop {
            let released = self.tasks.notified();
            let reading = waiter.attempt(&mut guard(&self.slot), true);
            if let Some(reading) = reading {
                return reading;
            }
            drop(reading);
            released.await;
        }
    }

    pub(super) fn read_blocking(&self) -> Reading<'_, S> {
        let mut waiter = Waiter(self, None);
        let reading = waiter.attempt(&mut guard(&self.slot), false);
        if let Some(reading) = reading.or_else(|| waiter.block(BRIEF, false)) {
            return reading;
        }
        off_the_worker(|| {
            let mut is_impatient = false;
            loop {
                if let Some(reading) = waiter.block(NESTED_PATIENCE, is_impatient) {
                    return reading;
                }
                is_impatient = true;
            }
        })
    }

    /// Shows `state` to all later readers. `is_restored` begins a new generation.
    pub(super) fn publish(&self, state: Arc<S>, is_restored: bool) {
        let mut slot = guard(&self.slot);
        let previous = slot.state.replace(state);
        slot.edition += 1;
        slot.generation += u64::from(is_restored);
        let (edition, is_awaited) = (slot.edition, slot.waiters > 0);
        drop(slot);
        if is_awaited {
            self.threads.notify_all();
            self.tasks.notify_waiters();
        }
        self.changes.send_replace(edition);
        drop(previous);
    }

    /// Returns the state for the writer, and whether readers keep seeing it meanwhile.
    fn begin(&self, affords_clone: bool) -> (Arc<S>, bool) {
        let mut slot = guard(&self.slot);
        let is_kept = |state: &Arc<S>| Arc::strong_count(state) > 1 + slot.readers;
        // A state that a snapshot keeps must be cloned in any case.
        if let Some(state) = slot
            .state
            .as_ref()
            .filter(|it| affords_clone || is_kept(it))
        {
            return (Arc::clone(state), true);
        }
        if slot.waiting_since.is_some_and(|at| at.elapsed() > SLICE) {
            let turn = self
                .threads
                .wait_timeout_while(slot, TURN, |it| it.waiters > 0);
            slot = turn.unpoisoned().0;
            (slot.turn, slot.waiters, slot.waiting_since) = (slot.turn + 1, 0, None);
        }
        loop {
            slot.is_claimed = slot.readers > 0;
            if !slot.is_claimed
                && let Some(state) = slot.state.take()
            {
                return (state, false);
            }
            slot = self.threads.wait(slot).unpoisoned();
        }
    }
}

/// Applies one batch. Dropping it publishes the changes, also after a panic.
pub(super) struct Writer<'a, S> {
    live: &'a Live<S>,
    costs: &'a mut Costs,
    draft: Option<Draft<S>>,
}

struct Draft<S> {
    state: Arc<S>,
    is_copy: bool,
    since: Instant,
}

impl<'a, S> Writer<'a, S> {
    pub(super) const fn new(live: &'a Live<S>, costs: &'a mut Costs) -> Self {
        let draft = None;
        Self { live, costs, draft }
    }

    fn publish(&mut self) {
        if let Some(draft) = self.draft.take() {
            self.costs.applied(draft.since.elapsed());
            self.live.publish(draft.state, false);
        }
    }
}

impl<S: Clone> Writer<'_, S> {
    pub(super) fn change<T>(&mut self, change: impl FnOnce(&mut S) -> T) -> T {
        let draft = self.draft.get_or_insert_with(|| {
            let (mut state, is_copy) = self.live.begin(self.costs.affords_clone());
            if is_copy {
                let began = Instant::now();
                Arc::make_mut(&mut state);
                self.costs.cloned(began.elapsed());
            }
            let since = Instant::now();
            Draft {
                state,
                is_copy,
                since,
            }
        });
        let output = change(Arc::make_mut(&mut draft.state));
        if !draft.is_copy && draft.since.elapsed() > SLICE {
            self.publish();
        }
        output
    }
}

impl<S> Drop for Writer<'_, S> {
    fn drop(&mut self) {
        self.publish();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, JoinHandle};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);
    const SMALL: usize = 0;
    const LARGE: usize = 1 << 30;

    #[derive(Default)]
    struct Counter {
        value: u64,
        clones: Arc<AtomicUsize>,
    }

    impl Clone for Counter {
        fn clone(&self) -> Self {
            self.clones.fetch_add(1, Ordering::SeqCst);
            let (value, clones) = (self.value, Arc::clone(&self.clones));
            Self { value, clones }
        }
    }

    type Shared = Arc<Live<Counter>>;

    fn live() -> Shared {
        Arc::new(Live::new(Arc::default()))
    }

    fn value(live: &Shared) -> u64 {
        live.read_blocking().with(|counter| counter.value)
    }

    fn until(condition: impl Fn() -> bool) {
        let began = Instant::now();
        while !condition() {
            assert!(began.elapsed() < DEADLINE);
            thread::yield_now();
        }
    }

    fn spawn<T: Send + 'static>(
        live: &Shared,
        work: impl FnOnce(&Shared) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let live = Arc::clone(live);
        thread::spawn(move || work(&live))
    }

    fn join<T>(thread: JoinHandle<T>) -> T {
        until(|| thread.is_finished());
        thread.join().unwrap()
    }

    fn add(live: &Shared) {
        Writer::new(live, &mut Costs::guess(LARGE)).change(|counter| counter.value += 1);
    }

    /// Begins a command that ends when the sender is dropped.
    fn slow_command(live: &Shared, bytes: usize) -> Sender<()> {
        let ((entered, has_entered), (release, released)) = (channel(), channel::<()>());
        spawn(live, move |live| {
            Writer::new(live, &mut Costs::guess(bytes)).change(|counter| {
                counter.value += 1;
                entered.send(()).unwrap();
                released.recv_timeout(DEADLINE).unwrap_err();
            });
        });
        has_entered.recv_timeout(DEADLINE).unwrap();
        release
    }

    #[test]
    fn a_small_state_is_read_during_a_slow_command() {
        let live = live();
        let command = slow_command(&live, SMALL);
        assert_eq!(value(&live), 0);
        drop(command);
        until(|| value(&live) == 1);
    }

    #[tokio::test]
    async fn a_task_waits_for_a_slow_command_without_blocking_its_thread() {
        let live = live();
        let command = slow_command(&live, LARGE);
        let mut read = std::pin::pin!(live.read());
        assert!(futures_util::FutureExt::now_or_never(&mut read).is_none());
        drop(command);
        assert_eq!(read.await.with(|counter| counter.value), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_blocking_read_hands_its_worker_over_and_also_works_in_a_local_set() {
        let live = live();
        let command = slow_command(&live, LARGE);
        let shared = Arc::clone(&live);
        let read = tokio::spawn(async move { value(&shared) });
        until(|| guard(&live.slot).waiters == 1);
        let other = tokio::spawn(async move { drop(command) });
        until(|| other.is_finished() && live.edition() == 1);
        assert_eq!(read.await.unwrap(), 1);

        let command = slow_command(&live, LARGE);
        spawn(&live, move |live| {
            let since = || guard(&live.slot).waiting_since;
            until(|| since().is_some_and(|at| at.elapsed() > 50 * BRIEF));
            drop(command);
        });
        let tasks = tokio::task::LocalSet::new();
        let read = tasks.spawn_local(async move { value(&live) });
        assert_eq!(tasks.run_until(read).await.unwrap(), 2);
    }

    #[test]
    fn a_read_inside_a_read_passes_a_waiting_command_which_clones_nothing() {
        let live = live();
        let (inner, command) = join(spawn(&live, |live| {
            live.read_blocking().with(|_| {
                let command = spawn(live, add);
                until(|| guard(&live.slot).is_claimed);
                (value(live), command)
            })
        }));
        join(command);
        assert_eq!((inner, value(&live)), (0, 1));
        assert_eq!(live.read_blocking().keep().clones.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn reads_of_two_groups_nest_in_either_order() {
        let (a, b) = (live(), live());
        let crossed = Arc::new(AtomicUsize::new(0));
        let readers = [(&a, &b), (&b, &a)].map(|(outer, inner)| {
            let (inner, crossed) = (Arc::clone(inner), Arc::clone(&crossed));
            spawn(outer, move |outer| {
                outer.read_blocking().with(|_| {
                    spawn(outer, add);
                    until(|| guard(&inner.slot).is_claimed);
                    crossed.fetch_add(1, Ordering::SeqCst);
                    until(|| crossed.load(Ordering::SeqCst) == 2);
                    value(&inner)
                })
            })
        });
        assert!(readers.map(join).contains(&0));
        until(|| value(&a) + value(&b) == 2);
    }

    #[test]
    fn overlapping_readers_starve_no_command_and_never_go_back() {
        let (live, is_over) = (live(), Arc::new(AtomicBool::new(false)));
        let readers = [(); 3].map(|()| {
            let is_over = Arc::clone(&is_over);
            spawn(&live, move |live| {
                let mut last = 0;
                while !is_over.load(Ordering::SeqCst) {
                    live.read_blocking().with(|counter| {
                        assert!(std::mem::replace(&mut last, counter.value) <= counter.value);
                        thread::yield_now();
                    });
                }
            })
        });
        join(spawn(&live, |live| (0..200).for_each(|_| add(live))));
        is_over.store(true, Ordering::SeqCst);
        readers.into_iter().for_each(join);
        assert_eq!(value(&live), 200);
        assert_eq!(live.read_blocking().keep().clones.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn readers_get_a_turn_inside_a_slow_batch() {
        let (live, is_read) = (live(), Arc::new(AtomicBool::new(false)));
        let has_read = Arc::clone(&is_read);
        let batch = spawn(&live, move |live| {
            let (mut costs, began) = (Costs::guess(LARGE), Instant::now());
            let mut writer = Writer::new(live, &mut costs);
            while !has_read.load(Ordering::SeqCst) {
                assert!(began.elapsed() < DEADLINE);
                writer.change(|counter| counter.value += 1);
            }
        });
        until(|| value(&live) > 0);
        is_read.store(true, Ordering::SeqCst);
        join(batch);
    }
}
