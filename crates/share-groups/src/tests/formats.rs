//! The bytes of commands, results and snapshots.

use rivven_core_types::FrozenState as _;
use rivven_core_types::test_util::golden;

use super::*;
use crate::command::{self, Action, Command, Terms};
use crate::progress::Run;

fn progress(length: i64) -> Progress {
    let runs = [Some(2), None].map(|deliveries| Run { length, deliveries });
    Progress {
        start: 5,
        runs: runs.into(),
        epochs: vec![(LeaderEpoch::new(3), 1)],
    }
}

#[test]
fn the_encodings_are_those_of_the_golden_file() {
    let actions = [
        Action::Join(Heartbeat::new("g", "m", 0).subscribe(["t"]).member),
        Action::Claim(partition(), LeaderEpoch::new(3)),
        Action::Write {
            partition: partition(),
            claim: 1,
            sequence: 2,
            progress: progress(4),
        },
        Action::Delete,
        Action::Leave("m".to_owned()),
        Action::Reset(vec![(partition(), 9)]),
        Action::DeleteOffsets(vec![TOPIC]),
        Action::DeleteTopic(TOPIC),
        Action::Delete,
    ];
    let terms = Terms {
        max_bytes: 9_000,
        other_bytes: 7,
        generation: 1,
    };
    let (mut state, mut text) = (ShareState::default(), String::new());
    for (index, action) in (1..).zip(actions) {
        let command = command::encode(&Command {
            terms,
            ops: vec![("g", action)],
        })
        .unwrap();
        let entry = CommittedEntry {
            index: LogIndex::new(index),
            term: Term::default(),
            command,
        };
        let (result, mut image) = (state.apply(&entry, &mut ()).unwrap(), Vec::new());
        state.write_to(&mut image).unwrap();
        let parts = [&entry.command[..], &result, &image].map(golden::hex);
        text += &format!("{} {}\n", parts.join(" "), state.size_bytes());
        assert!((0..image.len()).all(|cut| ShareState::read_from(&mut &image[..cut]).is_err()));
        state = ShareState::read_from(&mut &image[..]).unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/golden.txt");
    golden::hold(&text, include_str!("golden.txt"), path).unwrap();
}

#[test]
fn a_reset_in_epochs_has_the_tag_8_and_an_optional_epoch_after_each_offset() {
    let plain = command::encode(&Action::Reset(vec![(partition(), 9)])).unwrap();
    let starts = vec![(partition(), 9, Some(LeaderEpoch::new(3)))];
    let encoded = command::encode(&Action::ResetInEpochs(starts)).unwrap();
    let expected = [&[command::VERSION, 8][..], &plain[2..], &[1, 6][..]].concat();
    assert_eq!(encoded.to_vec(), expected);
}

#[test]
fn progress_with_impossible_offsets_is_not_decoded() {
    for (length, is_valid) in [(1, true), (0, false), (-1, false), (i64::MAX / 2, false)] {
        let decoded = command::decode::<Progress>(&command::encode(&progress(length)).unwrap());
        assert_eq!(decoded.is_ok(), is_valid);
    }
}
