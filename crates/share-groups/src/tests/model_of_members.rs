//! Random histories of a group's members, against a table of their last heartbeats.

use proptest::prelude::*;

use super::*;

const PARTITIONS: u32 = 5;
/// Time passes in steps of 10 s, so a session of 45 s never ends at the moment of a check.
const TICK: Duration = Duration::from_secs(10);
const SESSION_TICKS: u32 = 5;

#[derive(Debug, Clone)]
enum Step {
    Join(u8),
    Beat(u8),
    Leave(u8),
    Pass(u32),
    RestartCoordinator,
    Reset,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..7_u8).prop_map(Step::Join),
        3 => (0..7_u8).prop_map(Step::Beat),
        1 => (0..7_u8).prop_map(Step::Leave),
        2 => (1..6_u32).prop_map(Step::Pass),
        1 => Just(Step::RestartCoordinator),
        1 => Just(Step::Reset),
    ]
}

/// `silent` has the members, each with the ticks since the coordinator has heard of it.
async fn take(world: &World, silent: &mut BTreeMap<String, u32>, step: Step) {
    let beat = async |member: u8, epoch| {
        let beat = Heartbeat::new("g", &member.to_string(), epoch);
        world.coordinator.heartbeat(beat).await.map(drop)
    };
    let if_member = |is_member: bool| is_member.then_some(()).ok_or(ShareError::UnknownMember);
    match step {
        Step::Join(member) => {
            let (member, topic) = (member.to_string(), PARTITIONS.to_string());
            world.join("g", &member, &topic).await.unwrap();
            silent.insert(member, 0);
        }
        Step::Beat(member) => {
            let known = silent.get_mut(&member.to_string()).map(|ticks| *ticks = 0);
            assert_eq!(beat(member, 1).await, if_member(known.is_some()));
        }
        Step::Leave(member) => {
            let known = silent.remove(&member.to_string());
            assert_eq!(
                beat(member, Heartbeat::LEAVE).await,
                if_member(known.is_some())
            );
        }
        Step::Pass(ticks) => {
            pass(ticks * TICK).await;
            silent.values_mut().for_each(|silent| *silent += ticks);
            silent.retain(|_, silent| *silent < SESSION_TICKS);
        }
        Step::RestartCoordinator => {
            world.restart();
            silent.values_mut().for_each(|silent| *silent = 0);
        }
        Step::Reset => assert_eq!(world.reset(0).await.is_ok(), silent.is_empty()),
    }
}

proptest! {
    #[test]
    fn members_last_as_long_as_their_heartbeats_and_cover_all_partitions(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        run_paused(async {
            let (world, mut silent) = (World::new().await, BTreeMap::new());
            for step in steps {
                take(&world, &mut silent, step).await;
                let state = world.coordinator.state();
                let group = state.group("g").unwrap();
                let members = group.members().map(|member| &member.id);
                assert_eq!(Vec::from_iter(members), Vec::from_iter(silent.keys()));
                let shares = group.members().map(|m| group.assignment(m, &*world.cluster));
                let shares: Vec<_> = shares.map(|mut topics| topics.remove(0).1).collect();
                assert!(shares.iter().all(|share| !share.is_empty()));
                let is_covered = |index| shares.iter().any(|share| share.contains(&index));
                assert!(silent.is_empty() || (0..PARTITIONS).all(is_covered));
            }
        });
    }
}
