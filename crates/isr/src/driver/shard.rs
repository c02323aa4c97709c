//! A shard: one loop with exclusive ownership of its partitions and their logs.
//!
//! A *round* is the batch of commands that the shard takes from its queue at once. This file
//! dispatches them. `replicas` holds the partitions and runs their state machines. `produce`,
//! `read`, `fetch_response`, `metadata`, `maintenance`, `cleaning`, `mirror`, `tier` and `transactions` each
//! handle one kind of work on them, and `rounds` decides on which thread a round runs.

use rivven_core_types::MonoTime;

use super::api::load::Meter;
use super::command::Command;
use context::ShardContext;
use maintenance::{Retention, ScrubCursor};
use produce::Writes;
use read::deferred::DeferredReads;
use read::read_ahead::ReadAhead;
use replicas::{Replicas, Write};

mod cleaning;
mod committed_tail;
pub(super) mod context;
mod fetch_response;
mod maintenance;
mod metadata;
mod mirror;
mod produce;
pub(super) mod published;
mod read;
mod replicas;
pub(super) mod rounds;
#[cfg(test)]
mod tests;
mod tier;
mod transactions;

pub(crate) struct Shard {
    replicas: Replicas,
    writes: Writes,
    deferred_reads: DeferredReads,
    read_ahead: ReadAhead,
    retention: Retention,
    scrub: ScrubCursor,
    next_sweep: MonoTime,
}

impl Shard {
    pub(super) fn new(context: ShardContext) -> Self {
        Self {
            replicas: Replicas::new(context),
            writes: Writes::default(),
            deferred_reads: DeferredReads::default(),
            read_ahead: ReadAhead::default(),
            retention: Retention::default(),
            scrub: ScrubCursor::default(),
            next_sweep: MonoTime::default(),
        }
    }

    fn now(&self) -> MonoTime {
        self.replicas.context().now()
    }

    fn meter(&self) -> &Meter {
        &self.replicas.context().mailbox.meter
    }

    /// Executes one batch of commands from the queue. Returns `false` once the shard has shut down.
    fn run_round(&mut self, round: &mut Vec<Command>) -> bool {
        self.replicas.context().mailbox.progress.step();
        metadata::adopt(&mut self.replicas);
        fetch_response::prepare_new_logs(&self.replicas, round);
        for command in round.drain(..) {
            let is_write = match &command {
                Command::Transaction(command) => transactions::is_write(command),
                other => matches!(other, Command::Produce { .. }),
            };
            if !is_write {
                self.writes.append_queued(&mut self.replicas);
            }
            if let Command::Shutdown { reply } = command {
                self.writes.held().append_all(&mut self.replicas);
                self.replicas.shut_down();
                // The manager may have stopped waiting.
                let _gone = reply.send(());
                return false;
            }
            self.handle(command);
        }
        self.writes.append_queued(&mut self.replicas);
        self.replicas.end_round();
        let next_tick = self.next_tick();
        self.replicas.context().ticker.request(next_tick);
        true
    }

    /// When [`Self::tick`] next has work to do.
    fn next_tick(&mut self) -> MonoTime {
        if self.writes.held().partitions().next().is_some() || !self.deferred_reads.is_empty() {
            return MonoTime::default();
        }
        let periodic = self.next_sweep.min(self.retention.next_due());
        self.replicas.next_due().fold(periodic, MonoTime::min)
    }

    fn handle(&mut self, command: Command) {
        let replicas = &mut self.replicas;
        match command {
            Command::Produce {
                partition,
                batch,
                acks,
                deadline,
                options,
                reply,
            } => {
                let write = Write {
                    id: replicas
                        .acks()
                        .register_in_turn(reply, options.turn.clone()),
                    partition,
                    batch,
                    acks,
                    deadline,
                    options,
                };
                self.writes.queue(replicas, write);
            }
            Command::AwaitAppend { partition, waiter } => {
                self.writes.held().wait(partition, waiter)
            }
            Command::Read(fetch) => {
                if let Some(fetch) = self.read_ahead.for_consumer(replicas, fetch) {
                    read::consumer::fetch(replicas, fetch);
                }
            }
            Command::ListOffset {
                partition,
                request,
                reply,
            } => {
                let _gone = reply.send(read::consumer::list_offset(replicas, partition, request));
            }
            Command::EpochEnd {
                partition,
                asked,
                epoch,
                reply,
            } => {
                let _gone =
                    reply.send(read::consumer::epoch_end(replicas, partition, asked, epoch));
            }
            Command::DeleteRecords {
                partition,
                before,
                deadline,
                reply,
            } => maintenance::delete_records(replicas, partition, before, None, deadline, reply),
            Command::Mirror(command) => mirror::handle(replicas, command),
            Command::Export(export) => tier::export(replicas, export),
            Command::CheckRetention(partition) => self.retention.bring_forward(replicas, partition),
            Command::NextScrub { reply } => {
                let _gone = reply.send(self.scrub.next_job(replicas));
            }
            Command::Scrubbed(done) => self.scrub.finish(replicas, done),
            Command::Cleaning(command) => cleaning::handle(replicas, command),
            Command::Transaction(command) => {
                transactions::handle(replicas, &mut self.writes, command);
            }
            Command::Producers { partition, reply } => {
                let _gone = reply.send(read::consumer::producers(replicas, partition));
            }
            Command::ReplicaRead(fetch) => {
                read::follower::fetch(
                    replicas,
                    &mut self.deferred_reads,
                    &mut self.read_ahead,
                    fetch,
                );
                self.writes.held().append_allowed(replicas);
            }
            Command::LocalFetch {
                partition,
                broker,
                offset,
                reply,
            } => {
                let deferred = &mut self.deferred_reads;
                let _gone = reply.send(read::follower::local_fetch(
                    replicas, deferred, partition, broker, offset,
                ));
            }
            Command::AdmitFollower {
                partition,
                follower,
                last_epoch,
                high_watermark,
                reply,
            } => {
                let record = replicas.drive(partition, |core, _log, _view, _now, _out| {
                    core.admit_follower(follower, last_epoch, high_watermark)?;
                    Ok(core.record().clone())
                });
                let _gone = reply.send(record.flatten());
            }
            Command::Apply { update, reply } => {
                self.retention.note_elections(replicas, &update);
                let _gone = reply.send(metadata::apply(replicas, &update));
            }
            Command::Remove { partitions, reply } => {
                let _gone = reply.send(metadata::remove_all(replicas, &partitions));
            }
            Command::HighestProducer { below, reply } => {
                let _gone = reply.send(replicas.logs().highest_producer_id(below));
            }
            Command::Histories { partitions, reply } => {
                let _gone = reply.send(replicas.logs().histories(&partitions));
            }
            Command::OpenLogs { reply } => {
                let _gone = reply.send(replicas.open_stored());
            }
            Command::Positions {
                leader,
                wanted,
                limit,
                reply,
            } => {
                let _gone = reply.send(replicas.fetch_positions(leader, &wanted, limit));
            }
            Command::Fetched { leader, replies } => {
                fetch_response::apply(replicas, leader, replies)
            }
            Command::AlterResults(results) => {
                for (proposal, result) in results {
                    let _unknown =
                        replicas.drive(proposal.partition, |core, log, view, now, out| {
                            core.alter_answered(now, &proposal, result, view, log, out);
                        });
                }
            }
            Command::Flushed(all) => {
                for done in all {
                    self.retention.note_flush(replicas, done.partition);
                    replicas.flushed(done);
                }
            }
            Command::Trimmed { partition, number } => replicas.trimmed(partition, number),
            Command::Tick => self.tick(),
            // Handled by `run_round`, which then returns.
            Command::Shutdown { .. } => {}
        }
    }

    fn tick(&mut self) {
        let now = self.now();
        let replicas = &mut self.replicas;
        if now >= self.next_sweep {
            self.next_sweep = now + replicas.context().config.replica_lag_max_time / 4;
            self.read_ahead.sweep();
            replicas.sweep(now);
        }
        replicas.check_background_syncs();
        replicas.run_deadlines(now);
        self.deferred_reads
            .resume(&replicas.context().throttles.leader, now);
        self.writes.held().append_allowed(replicas);
        self.writes.held().expire(replicas, now);
        replicas.end_tick(now);
        self.retention.advance(replicas, now);
    }

    /// Whether any of these commands is known to sync or open files.
    fn may_block(&self, round: &[Command]) -> bool {
        let replicas = &self.replicas;
        round.iter().any(|command| match command {
            Command::Apply { .. }
            | Command::Remove { .. }
            | Command::OpenLogs { .. }
            | Command::DeleteRecords { .. }
            | Command::Trimmed { .. }
            | Command::NextScrub { .. }
            | Command::Cleaning(_)
            | Command::Producers { .. }
            | Command::Histories { .. }
            | Command::Shutdown { .. } => true,
            Command::Tick => {
                self.retention.is_due(self.now())
                    || replicas.trims().overdue(self.now()).is_some()
                    || self.writes.held_may_block(replicas)
            }
            Command::Mirror(command) => mirror::may_block(replicas, command),
            Command::ReplicaRead(_) => self.writes.held_may_block(replicas),
            Command::Produce { partition, .. } => produce::may_block(replicas, *partition),
            Command::Transaction(command) => transactions::may_block(replicas, command),
            Command::Fetched { replies, .. } => replies.iter().any(|(partition, _, reply)| {
                fetch_response::may_block(replicas, *partition, reply)
            }),
            Command::Read(_)
            | Command::Export(_)
            | Command::CheckRetention(_)
            | Command::HighestProducer { .. }
            | Command::ListOffset { .. }
            | Command::EpochEnd { .. }
            | Command::Scrubbed(_)
            | Command::AwaitAppend { .. }
            | Command::LocalFetch { .. }
            | Command::AdmitFollower { .. }
            | Command::Positions { .. }
            | Command::AlterResults(_)
            | Command::Flushed(_) => false,
        })
    }
}
