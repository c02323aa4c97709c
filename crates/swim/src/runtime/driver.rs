//! The task that owns a detector and runs it on a socket and a clock.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{Address, Clock, Datagram, MonoTime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::config::SharedSecret;
use crate::destination::Destination;
use crate::detector::{Detector, Input};
use crate::error::SwimError;
use crate::event::{DropReason, Event, Output};
use crate::protocol::join::MAX_SEEDS;
use crate::runtime::application::{Application, Done, Request};
use crate::runtime::event_log::{EventLog, EventStream};
use crate::runtime::membership::StreamProbe;
use crate::runtime::resolver::Resolver;
use crate::runtime::state_file::SavedState;
use crate::runtime::telemetry;
use crate::view::{MemberState, MembershipView};
use crate::wire::envelope::MAX_SWIM_DATAGRAM_BYTES;

/// Delay after a failed receive, so that a broken socket does not cause a busy loop.
const RECEIVE_ERROR_PAUSE: Duration = Duration::from_millis(5);
/// Maximum number of concurrent `join` calls waiting for a reply.
const MAX_JOIN_WAITERS: usize = 64;
/// Maximum number of datagrams read in one batch before timers and outputs are processed.
const MAX_BATCH: usize = 64;
/// Maximum number of fallback probes over a stream transport in flight. Further ones are skipped.
const MAX_STREAM_PROBES: usize = 16;
/// Minimum interval between two writes of the peer addresses to the state file.
const SAVE_PAUSE: Duration = Duration::from_secs(10);
/// Minimum interval between two warnings about refused cleartext.
const CLEARTEXT_WARNING_PAUSE: Duration = Duration::from_secs(60);

/// A request from a `Membership` handle to the driver.
#[derive(Debug)]
pub(crate) enum Command {
    Join {
        seeds: Vec<Address>,
        contacted: oneshot::Sender<()>,
    },
    Leave {
        done: oneshot::Sender<()>,
    },
    SetMetadata(Bytes),
    Application {
        request: Request,
        done: Done,
    },
    Shutdown,
    Install {
        secret: SharedSecret,
        done: oneshot::Sender<Result<u8, SwimError>>,
    },
    Use {
        key: u8,
        done: oneshot::Sender<Result<(), SwimError>>,
    },
    Remove {
        key: u8,
        done: oneshot::Sender<Result<(), SwimError>>,
    },
    Replace {
        secret: SharedSecret,
        done: oneshot::Sender<Result<(), SwimError>>,
    },
    Subscribe {
        done: oneshot::Sender<EventStream>,
    },
}

/// The state file's path, its last contents and the time of the next write.
#[derive(Debug)]
pub(crate) struct Saving {
    pub(crate) path: PathBuf,
    pub(crate) boot_id: u64,
    pub(crate) saved: Vec<Address>,
    pub(crate) next: MonoTime,
    /// The write in progress.
    pub(crate) writing: Option<JoinHandle<()>>,
}

/// The state of the driver task.
pub(crate) struct Driver {
    pub(crate) detector: Detector,
    pub(crate) datagram: Arc<dyn Datagram>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) resolver: Resolver,
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) shutdown: watch::Receiver<bool>,
    pub(crate) view: watch::Sender<Arc<MembershipView>>,
    /// The same view, in a channel whose receivers are streams.
    pub(crate) views: rivven_core_types::watch::Sender<Arc<MembershipView>>,
    pub(crate) join_waiters: Vec<oneshot::Sender<()>>,
    pub(crate) leave_waiters: Vec<oneshot::Sender<()>>,
    pub(crate) application: Application,
    pub(crate) log: EventLog,
    /// Events not yet appended to the log.
    pub(crate) events: Vec<Event>,
    pub(crate) stream: Option<Arc<dyn StreamProbe>>,
    pub(crate) stream_timeout: Duration,
    /// Each task returns its probe's sequence number if the member replied.
    pub(crate) stream_probes: JoinSet<Option<u32>>,
    pub(crate) saving: Option<Saving>,
    pub(crate) next_cleartext_warning: MonoTime,
}

impl Driver {
    /// Runs until shutdown is signalled, this node has left, or all handles are dropped.
    pub(crate) async fn run(mut self) {
        // One spare byte makes an oversized datagram detectable, where it would otherwise be
        // truncated.
        let mut buffer = [0u8; MAX_SWIM_DATAGRAM_BYTES + 1];
        let mut out = Vec::new();
        let mut left = false;
        while !left {
            // Check timers before every wait, so that a flood of datagrams cannot delay them.
            let now = self.clock.now();
            if self.detector.poll_timeout() <= now {
                self.detector.handle(now, Input::Timeout, &mut out);
            }
            left = self.perform(&mut out).await;
            self.publish();
            self.application.is_resolving = self.resolver.is_awaiting_member();
            self.application.publish(&self.detector, now);
            self.save(now);
            if left {
                break;
            }
            let wait = self.detector.poll_timeout().since(self.clock.now());
            // `biased` polls in a fixed order, which keeps simulation runs reproducible. Timers
            // cannot starve, because the top of the loop handles them.
            tokio::select! {
                biased;
                () = stopped(&mut self.shutdown) => break,
                command = self.commands.recv() => match command {
                    Some(Command::Shutdown) | None => break,
                    // Read the socket after each application command. Commands have priority here,
                    // so a busy application would otherwise keep acks unread.
                    Some(command @ Command::Application { .. }) => {
                        self.command(command, &mut out);
                        self.drain_socket(&mut buffer, &mut out).await;
                    }
                    Some(command) => self.command(command, &mut out),
                },
                resolved = self.resolver.next() => {
                    self.resolver.store(self.clock.now(), resolved);
                }
                Some(answered) = self.stream_probes.join_next(), if !self.stream_probes.is_empty() => {
                    if let Ok(Some(seq)) = answered {
                        let now = self.clock.now();
                        self.detector.handle(now, Input::StreamAnswer { seq }, &mut out);
                    }
                }
                received = self.datagram.recv_from(&mut buffer) => match received {
                    Ok((length, from)) => {
                        self.datagram_in(from, buffer.get(..length), &mut out);
                        self.drain_socket(&mut buffer, &mut out).await;
                    }
                    Err(error) => {
                        telemetry::record_receive_error();
                        tracing::debug!(%error, "cannot receive");
                        tokio::time::sleep(RECEIVE_ERROR_PAUSE).await;
                    }
                },
                () = tokio::time::sleep(wait) => {}
            }
        }
        self.stop(left).await;
    }

    /// Ends the driver's tasks and releases the socket and the state file.
    async fn stop(mut self, left: bool) {
        self.stream_probes.shutdown().await;
        self.resolver.shutdown().await;
        // Wait for a write in progress. It would race with the next start, and may have delayed the
        // saving of a raised boot id.
        self.finish_saving().await;
        self.save(self.clock.now());
        self.finish_saving().await;
        drop(self.datagram);
        for waiter in self.leave_waiters.drain(..).filter(|_| left) {
            // The caller may have dropped its receiver.
            let _gone = waiter.send(());
        }
        // Dropping the receiver is not enough: a command being sent concurrently would stay in the
        // channel, and its caller would wait forever.
        self.commands.close();
        while self.commands.recv().await.is_some() {}
    }

    async fn finish_saving(&mut self) {
        if let Some(writing) = self
            .saving
            .as_mut()
            .and_then(|saving| saving.writing.take())
        {
            // The task logs its own failure.
            drop(writing.await);
        }
    }

    fn datagram_in(
        &mut self,
        from: std::net::SocketAddr,
        payload: Option<&[u8]>,
        out: &mut Vec<Output>,
    ) {
        let payload = payload.unwrap_or_default();
        let input = Input::Datagram { from, payload };
        let now = self.clock.now();
        let before = out.len();
        self.detector.handle(now, input, out);
        if let Some(
            [
                Output::Event(Event::Dropped {
                    reason: DropReason::Unencrypted,
                }),
            ],
        ) = out.get(before..)
            && now >= self.next_cleartext_warning
        {
            self.next_cleartext_warning = now + CLEARTEXT_WARNING_PAUSE;
            tracing::warn!(
                %from,
                "dropping unencrypted datagrams of a member whose build cannot encrypt: upgrade it, \
                 or change this node's encryption from required to preferred"
            );
        }
    }

    /// Reads the datagrams that are already queued, up to [`MAX_BATCH`]. Waking the task for each
    /// one would cost more than processing it.
    async fn drain_socket(&mut self, buffer: &mut [u8], out: &mut Vec<Output>) {
        for _ in 1..MAX_BATCH {
            let received = tokio::select! {
                biased;
                received = self.datagram.recv_from(buffer) => received,
                () = std::future::ready(()) => return,
            };
            let Ok((length, from)) = received else {
                return;
            };
            self.datagram_in(from, buffer.get(..length), out);
        }
    }

    fn command(&mut self, command: Command, out: &mut Vec<Output>) {
        let now = self.clock.now();
        match command {
            Command::Join { seeds, contacted } => {
                self.join_waiters.retain(|waiter| !waiter.is_closed());
                self.join_waiters.truncate(MAX_JOIN_WAITERS - 1);
                self.join_waiters.push(contacted);
                // Resolve host names early, so that the addresses are cached by the first retry.
                for seed in &seeds {
                    if matches!(Destination::from(seed), Destination::Name(_)) {
                        drop(self.resolver.addresses(now, seed));
                    }
                }
                self.detector.handle(now, Input::Join(seeds), out);
            }
            Command::Leave { done } => {
                self.leave_waiters.push(done);
                self.detector.handle(now, Input::Leave, out);
            }
            Command::SetMetadata(metadata) => {
                self.detector.handle(now, Input::SetMetadata(metadata), out);
            }
            Command::Application { request, done } => {
                let detector = &mut self.detector;
                self.application.handle(detector, now, request, done, out);
            }
            // `run` handles a shutdown itself.
            Command::Shutdown => {}
            // A command takes effect even if the caller has dropped its receiver.
            Command::Install { secret, done } => {
                let _gone = done.send(self.detector.install_secret(now, &secret, out));
            }
            Command::Use { key, done } => {
                let _gone = done.send(self.detector.use_key(now, key, out));
            }
            Command::Remove { key, done } => {
                let _gone = done.send(self.detector.remove_key(now, key, out));
            }
            Command::Replace { secret, done } => {
                let _gone = done.send(self.detector.replace_secrets(now, &secret, out));
            }
            Command::Subscribe { done } => {
                let _gone = done.send(self.log.reader());
            }
        }
    }

    /// Sends the datagrams and records the events in `out`. Returns whether this node has finished
    /// leaving.
    async fn perform(&mut self, out: &mut Vec<Output>) -> bool {
        let mut left = false;
        for output in out.drain(..) {
            match output {
                Output::Send { to, payload } => match to {
                    Destination::Socket(address) => {
                        send(self.datagram.as_ref(), &payload, address).await;
                    }
                    Destination::Name(name) => {
                        let now = self.clock.now();
                        for address in self.resolver.addresses(now, &name) {
                            send(self.datagram.as_ref(), &payload, address).await;
                        }
                    }
                },
                Output::StreamProbe {
                    seq,
                    member,
                    boot_id,
                    to,
                } => {
                    let Some(stream) = &self.stream else {
                        continue;
                    };
                    if self.stream_probes.len() < MAX_STREAM_PROBES {
                        let answer = stream.probe(member, boot_id, to);
                        let answer = tokio::time::timeout(self.stream_timeout, answer);
                        self.stream_probes
                            .spawn(async move { (answer.await == Ok(true)).then_some(seq) });
                    }
                }
                Output::Event(event) => {
                    telemetry::record(&event);
                    left |= matches!(event, Event::LeaveFinished { .. });
                    if event == Event::Contacted {
                        for waiter in self.join_waiters.drain(..) {
                            let _gone = waiter.send(());
                        }
                    }
                    match event {
                        Event::ProbeFinished { .. } | Event::Dropped { .. } => {}
                        Event::MessageFinished { seq, acknowledged } => {
                            self.application.on_message_finished(seq, acknowledged);
                        }
                        Event::StateChanged { name } => self.application.on_state_changed(name),
                        event => self.events.push(event),
                    }
                }
            }
        }
        left
    }

    fn publish(&mut self) {
        let changed = self.view.borrow().version != self.detector.version();
        if changed {
            let view = Arc::new(self.detector.view());
            telemetry::record_members(&view);
            telemetry::record_health(self.detector.health());
            telemetry::record_keys(self.detector.members_without_primary_key());
            telemetry::record_encryption(self.detector.members_without_encryption());
            self.views.send_replace(Arc::clone(&view));
            self.view.send_replace(view);
        }
        if !self.events.is_empty() {
            let view = Arc::clone(&self.view.borrow());
            self.refresh_names(&view);
            self.log.append(self.events.drain(..), &view);
        }
    }

    /// Resolves the host names of changed members again.
    fn refresh_names(&mut self, view: &MembershipView) {
        for event in &self.events {
            if let Event::MemberChanged { name, .. } = event
                && let Some(member) = view.get(name)
                && let Destination::Name(address) = Destination::from(&member.info.cluster_addr)
            {
                let is_alive = member.state == MemberState::Alive;
                self.resolver
                    .member_changed(self.clock.now(), &address, is_alive);
            }
        }
    }

    /// Saves the peer addresses and a raised boot id for the next start. A failure is only logged,
    /// because the node can still join through its seeds and raise its boot id again.
    fn save(&mut self, now: MonoTime) {
        let boot_id = self.detector.members.local().boot_id();
        let is_due = |saving: &&mut Saving| {
            (saving.next <= now || saving.boot_id != boot_id)
                && saving.writing.as_ref().is_none_or(JoinHandle::is_finished)
        };
        let Some(saving) = self.saving.as_mut().filter(is_due) else {
            return;
        };
        saving.next = now + SAVE_PAUSE;
        let view = Arc::clone(&self.view.borrow());
        let others = view.live().filter(|member| member.info.name != view.local);
        let peers: Vec<Address> = others
            .map(|member| member.info.cluster_addr.clone())
            .take(MAX_SEEDS)
            .collect();
        if !peers.is_empty() && peers != saving.saved {
            saving.saved = peers;
        } else if saving.boot_id == boot_id {
            return;
        }
        saving.boot_id = boot_id;
        let (path, peers) = (saving.path.clone(), saving.saved.clone());
        saving.writing = Some(tokio::task::spawn_blocking(move || {
            if let Err(error) = (SavedState { boot_id, peers }).store(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot write the state file");
            }
        }));
    }
}

async fn send(socket: &dyn Datagram, payload: &[u8], address: std::net::SocketAddr) {
    if let Err(error) = socket.send_to(payload, address).await {
        tracing::debug!(%address, %error, "cannot send");
    }
}

/// Waits for the shutdown signal. Never completes if the sender was dropped.
async fn stopped(shutdown: &mut watch::Receiver<bool>) {
    if shutdown.wait_for(|stop| *stop).await.is_err() {
        std::future::pending().await
    }
}
