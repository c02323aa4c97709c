//! Backups of a history that a restore has abandoned, by going back in time.

use std::path::Path;
use std::sync::Arc;

use rivven_coordinator::CoordinatorError;
use rivven_coordinator::restore::find_different_histories;
use rivven_core_types::test_util::{DiskFault, MemVfs};
use rivven_core_types::{NodeName, Vfs};

use super::backups::Fixture;
use super::restores::{DATA, any, create, marked};
use super::*;

/// The backup of each node, and how many records they have.
struct Backups {
    disks: Vec<MemVfs>,
    written: i32,
}

impl Backups {
    fn of(fixture: &Fixture) -> Self {
        let nodes = 0..fixture.cluster.nodes.len();
        Self {
            disks: nodes.map(|n| fixture.back_up(n)).collect(),
            written: fixture.written,
        }
    }

    async fn restore(&self, fixture: &mut Fixture, nodes: &[usize]) {
        for n in nodes {
            fixture.cluster.kill(*n);
        }
        for n in nodes {
            fixture.restore(*n, marked(self.disks[*n].copy())).await;
        }
    }

    /// Goes back in time with `recover-quorum`.
    async fn recover(&self, fixture: &mut Fixture, survivors: &[usize]) {
        self.restore(fixture, survivors).await;
        recover(fixture, survivors).await;
        fixture.written = self.written;
        fixture.wait_led(survivors[0]).await;
        fixture.pass(5).await;
    }

    async fn go_back(&self, fixture: &mut Fixture) {
        let all = Vec::from_iter(0..self.disks.len());
        self.restore(fixture, &all).await;
        fixture.written = self.written;
        fixture.assert_nothing_lost().await;
    }
}

/// Lets the cluster get ahead of any history that begins later, and backs it up.
async fn run_ahead(fixture: &mut Fixture) -> Backups {
    for n in 0..20 {
        create(&fixture.cluster, &format!("abandoned-{n}")).await;
    }
    fixture.write(5).await;
    fixture.pass(60).await;
    Backups::of(fixture)
}

/// Stops all nodes, and starts the `survivors` after `recover-quorum`.
async fn recover(fixture: &mut Fixture, survivors: &[usize]) {
    fixture.kill_all();
    for n in survivors {
        fixture.plan(*n, survivors).apply(true).unwrap();
        fixture.cluster.boot(*n).await.unwrap();
    }
}

async fn assert_refused(fixture: &mut Fixture, nodes: &[usize]) {
    for n in nodes {
        let failure = fixture.node(*n).watch_failure();
        let has_failed = |_: &SimCluster| failure.borrow().is_some();
        assert!(fixture.cluster.wait(LIMIT, has_failed).await);
        let failure = failure.borrow().clone().unwrap();
        let is_refused = matches!(*failure, CoordinatorError::OtherHistory { .. });
        assert!(is_refused, "{failure}");
    }
    // A process may linger after its failure.
    fixture.pass(15).await;
    for n in nodes {
        fixture.cluster.kill(*n);
    }
    for node in fixture.cluster.running() {
        let failure = node.watch_failure().borrow().clone();
        assert!(failure.is_none(), "{failure:?}");
    }
}

fn assert_topics(fixture: &Fixture, expected: &[&str]) {
    for node in fixture.cluster.running() {
        let state = node.cluster_state();
        let mut names = Vec::from_iter(state.topics().map(|topic| topic.name.as_str()));
        names.sort_unstable();
        assert_eq!(names, expected);
    }
}

/// After two restores from the same backups, both histories have the same terms.
#[tokio::test(start_paused = true)]
async fn an_abandoned_backup_is_refused_and_the_advised_one_loses_nothing() {
    for is_restored_twice in [false, true] {
        for nodes in [&[2][..], &[1, 2]] {
            let mut fixture = Fixture::new(3, 3, 2).await;
            let first = Backups::of(&fixture);
            if is_restored_twice {
                first.go_back(&mut fixture).await;
            }
            let abandoned = run_ahead(&mut fixture).await;
            first.go_back(&mut fixture).await;
            create(&fixture.cluster, "present").await;
            fixture.pass(2).await;

            abandoned.restore(&mut fixture, nodes).await;
            assert_refused(&mut fixture, nodes).await;
            first.restore(&mut fixture, nodes).await;
            fixture.assert_nothing_lost().await;
            assert_topics(&fixture, &["kept", "present"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_present_node_refuses_abandoned_backups_after_damage_to_its_forks() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let first = Backups::of(&fixture);
    first.go_back(&mut fixture).await;
    let abandoned = run_ahead(&mut fixture).await;
    first.go_back(&mut fixture).await;
    create(&fixture.cluster, "present").await;
    fixture.pass(2).await;

    fixture.kill_all();
    let forks = Path::new(DATA).join("FORKS");
    let disk = &fixture.cluster.nodes[0].disk;
    disk.flip_bit(&forks, 5, 1).unwrap();
    fixture.cluster.boot(0).await.unwrap();
    abandoned.restore(&mut fixture, &[1, 2]).await;
    assert_refused(&mut fixture, &[1, 2]).await;
    first.restore(&mut fixture, &[1, 2]).await;
    fixture.assert_nothing_lost().await;
    assert_topics(&fixture, &["kept", "present"]);
}

/// A node that has just joined may crash before it has copied the forks.
#[tokio::test(start_paused = true)]
async fn a_node_without_forks_copies_none_from_an_abandoned_backup() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let first = Backups::of(&fixture);
    first.go_back(&mut fixture).await;
    let abandoned = Backups::of(&fixture);
    first.go_back(&mut fixture).await;

    fixture.kill_all();
    for name in ["FORKS", "FORKS.copy"] {
        let disk = &fixture.cluster.nodes[0].disk;
        disk.remove_file(&Path::new(DATA).join(name)).unwrap();
    }
    fixture.cluster.boot(0).await.unwrap();
    abandoned.restore(&mut fixture, &[1]).await;
    fixture.pass(7).await;
    fixture.cluster.boot(2).await.unwrap();
    assert_refused(&mut fixture, &[1]).await;
    assert!(differ(&fixture.back_up(0), &abandoned.disks[1]));
    assert!(!differ(&fixture.back_up(0), &fixture.back_up(2)));
}

#[tokio::test(start_paused = true)]
async fn the_backups_of_two_histories_are_not_mixed_but_each_set_can_be_restored() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let first = Backups::of(&fixture);
    let abandoned = run_ahead(&mut fixture).await;
    first.go_back(&mut fixture).await;
    let present = Backups::of(&fixture);

    fixture.kill_all();
    abandoned.restore(&mut fixture, &[1, 2]).await;
    present.restore(&mut fixture, &[0]).await;
    assert_refused(&mut fixture, &[0, 1, 2]).await;

    abandoned.go_back(&mut fixture).await;
    assert_eq!(any(&fixture.cluster).cluster_state().topics().count(), 21);
    present.go_back(&mut fixture).await;
    assert_topics(&fixture, &["kept"]);
}

/// In the abandoned history, the node that now has the only current data was excluded and removed.
#[tokio::test(start_paused = true)]
async fn an_abandoned_backup_expels_no_node() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let first = Backups::of(&fixture);
    recover(&mut fixture, &[1, 2]).await;
    fixture.wait_led(1).await;
    let lost = NodeName::new("node-1").unwrap();
    let removal = fixture.node(1).remove_node(lost, false, LIMIT);
    removal.await.unwrap();
    fixture.pass(5).await;
    let abandoned = Backups::of(&fixture);
    first.go_back(&mut fixture).await;
    fixture.pass(2).await;

    abandoned.restore(&mut fixture, &[1, 2]).await;
    assert_refused(&mut fixture, &[1, 2]).await;
    first.restore(&mut fixture, &[1, 2]).await;
    fixture.assert_nothing_lost().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_joined_after_the_restore_know_what_it_has_abandoned() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let first = Backups::of(&fixture);
    let abandoned = run_ahead(&mut fixture).await;
    first.go_back(&mut fixture).await;
    for n in [0, 1] {
        fixture.cluster.kill(n);
        fixture.pass(10).await;
        fixture.replace(2, &[n]).await;
        fixture.wait_healthy().await;
        fixture.assert_three_voters(2).await;
    }
    fixture.pass(2).await;
    abandoned.restore(&mut fixture, &[2]).await;
    assert_refused(&mut fixture, &[2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_by_an_operator_abandons_later_backups_too() {
    for survivors in [&[0][..], &[0, 1]] {
        let mut fixture = Fixture::new(3, 3, 1).await;
        fixture.pass(1).await;
        let first = Backups::of(&fixture);
        create(&fixture.cluster, "abandoned").await;
        fixture.pass(1).await;
        let abandoned = Backups::of(&fixture);
        fixture.kill_all();
        first.recover(&mut fixture, survivors).await;
        let once = Backups::of(&fixture);
        first.recover(&mut fixture, survivors).await;
        let twice = Backups::of(&fixture);
        for n in survivors {
            assert!(!differ(&twice.disks[*n], &twice.disks[0]));
            assert!(!differ(&twice.disks[*n], &first.disks[0]));
            assert!(differ(&twice.disks[*n], &abandoned.disks[0]));
            assert!(differ(&twice.disks[*n], &once.disks[0]));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_may_be_older_than_the_last_restore_but_not_of_another_history() {
    for is_restored_twice in [false, true] {
        let mut fixture = Fixture::new(3, 3, 2).await;
        let first = Backups::of(&fixture);
        if is_restored_twice {
            first.go_back(&mut fixture).await;
        }
        let abandoned = run_ahead(&mut fixture).await;
        first.go_back(&mut fixture).await;
        create(&fixture.cluster, "present").await;
        fixture.pass(2).await;

        fixture.kill_all();
        abandoned.restore(&mut fixture, &[1]).await;
        recover(&mut fixture, &[0, 1]).await;
        assert_refused(&mut fixture, &[1]).await;

        fixture.kill_all();
        first.restore(&mut fixture, &[1]).await;
        recover(&mut fixture, &[0, 1]).await;
        fixture.wait_led(0).await;
        fixture.replace(0, &[2]).await;
        fixture.assert_nothing_lost().await;
        assert_topics(&fixture, &["kept", "present"]);
        let present = Backups::of(&fixture);
        assert!(!differ(&present.disks[0], &present.disks[1]));
    }
}

/// The restore replaces the entry that `recover-quorum` has appended, and so begins the same era.
#[tokio::test(start_paused = true)]
async fn backups_of_an_unfinished_recovery_begin_a_history_of_their_own() {
    for nodes in [1, 3] {
        let mut fixture = Fixture::new(nodes, nodes.into(), 1).await;
        let all = Vec::from_iter(0..usize::from(nodes));
        fixture.pass(5).await;
        fixture.kill_all();
        for n in &all {
            fixture.plan(*n, &all).apply(false).unwrap();
        }
        let unfinished = Backups::of(&fixture);
        for n in &all {
            fixture.cluster.boot(*n).await.unwrap();
        }
        fixture.assert_nothing_lost().await;
        let abandoned = run_ahead(&mut fixture).await;
        unfinished.go_back(&mut fixture).await;
        assert!(differ(&fixture.back_up(0), &abandoned.disks[0]), "{nodes}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_node_abandons_even_one_entry_wherever_its_restore_crashes() {
    let mut fixture = Fixture::new(1, 1, 1).await;
    let first = Backups::of(&fixture);
    create(&fixture.cluster, "abandoned").await;
    let abandoned = fixture.back_up(0);
    for syncs in 1.. {
        first.restore(&mut fixture, &[0]).await;
        fixture.pass(4).await;
        let disk = fixture.cluster.nodes[0].disk.clone();
        disk.blow_after_syncs(syncs);
        let has_ended = |cluster: &SimCluster| disk.is_blown() || all_active(cluster);
        assert!(fixture.cluster.wait(LIMIT, has_ended).await);
        let has_crashed = disk.is_blown();
        fixture.cluster.kill(0);
        fixture.cluster.boot(0).await.unwrap();
        fixture.written = first.written;
        fixture.assert_nothing_lost().await;
        assert!(differ(&fixture.back_up(0), &abandoned), "{syncs}");
        assert!(!differ(&fixture.back_up(0), &first.disks[0]), "{syncs}");
        if !has_crashed {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_has_missed_the_last_election_takes_part_in_the_next_recovery() {
    let mut fixture = Fixture::new(3, 3, 1).await;
    fixture.kill_all();
    for n in 0..3 {
        fixture.plan(n, &[0, 1, 2]).apply(false).unwrap();
    }
    let before_the_election = fixture.back_up(1);
    for n in 0..3 {
        fixture.cluster.boot(n).await.unwrap();
    }
    fixture.assert_nothing_lost().await;
    fixture.kill_all();
    fixture.cluster.nodes[1].disk = before_the_election;
    recover(&mut fixture, &[0, 1]).await;
    fixture.wait_led(0).await;
    fixture.replace(0, &[2]).await;
    fixture.assert_nothing_lost().await;
}

/// The later backups have no further Raft entry, but remember later generations of the other nodes.
#[tokio::test(start_paused = true)]
async fn a_backup_from_an_idle_time_takes_no_node_for_an_older_copy() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    fixture.pass(60).await;
    let first = Backups::of(&fixture);
    fixture.pass(60).await;
    let later = Backups::of(&fixture);
    first.go_back(&mut fixture).await;
    assert!(!differ(&later.disks[1], &fixture.back_up(0)));
    later.restore(&mut fixture, &[1, 2]).await;
    fixture.assert_nothing_lost().await;
    assert!(fixture.node(0).watch_failure().borrow().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_restore_waits_until_its_fork_is_stored() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let first = Backups::of(&fixture);
    let abandoned = run_ahead(&mut fixture).await;
    first.restore(&mut fixture, &[0, 1, 2]).await;
    for node in &fixture.cluster.nodes {
        node.disk.inject("FORKS", DiskFault::FailWrite);
    }
    let has_leader = |cluster: &SimCluster| cluster.controller().is_some();
    assert!(!fixture.cluster.wait(LIMIT, has_leader).await);
    for node in &fixture.cluster.nodes {
        node.disk.heal();
    }
    fixture.written = first.written;
    fixture.assert_nothing_lost().await;
    assert!(differ(&fixture.back_up(0), &abandoned.disks[0]));
}

/// All nodes crash at once, at several moments around their plan.
#[tokio::test(start_paused = true)]
async fn a_restore_that_was_interrupted_leaves_one_history() {
    for millis in (4_800..6_400).step_by(200) {
        let mut fixture = Fixture::new(3, 3, 2).await;
        let first = Backups::of(&fixture);
        let abandoned = run_ahead(&mut fixture).await;
        first.restore(&mut fixture, &[0, 1, 2]).await;
        tokio::time::sleep(Duration::from_millis(millis)).await;
        fixture.kill_all();
        for n in 0..3 {
            fixture.cluster.boot(n).await.unwrap();
        }
        fixture.written = first.written;
        fixture.assert_nothing_lost().await;
        fixture.pass(2).await;

        let present = Backups::of(&fixture);
        assert!(!differ(&present.disks[0], &present.disks[1]));
        for disk in &present.disks {
            assert!(!differ(disk, &present.disks[2]));
            assert!(!differ(disk, &first.disks[0]));
            assert!(differ(disk, &abandoned.disks[0]), "{millis}");
        }
    }
}

/// What `backup verify` finds for the data directories on two disks.
fn differ(first: &MemVfs, second: &MemVfs) -> bool {
    let both = MemVfs::new();
    let dirs = [Path::new("/first"), Path::new("/second")];
    for (disk, dir) in [first, second].into_iter().zip(dirs) {
        for (path, length) in disk.files(DATA.as_ref()) {
            let copy = dir.join(path.strip_prefix(DATA).unwrap());
            both.create_dir_all(copy.parent().unwrap()).unwrap();
            let bytes = disk.read_file(&path, length).unwrap();
            both.write_file_atomically(&copy, &bytes).unwrap();
        }
    }
    let both: Arc<dyn Vfs> = Arc::new(both);
    find_different_histories(&both, &dirs).unwrap().is_some()
}
