//! The config keys of each metadata level. Their names, values and defaults decide the result of
//! replicated commands, so a build that differs in them would diverge from nodes that run a release.
//!
//! After adding a key or a level, `UPDATE_GOLDEN=1 cargo xtask test -p rivven-metadata golden` rewrites
//! the file. Existing lines must not change, and that includes the number of keys of a level.

use rivven_core_types::StateMachine;
use rivven_core_types::test_util::golden;

use super::configs::{delete, set};
use super::levels::{formed, raise, upgrade};
use crate::{ConfigKey, ConfigResource, LevelRange, MetadataLevel};

const GOLDEN: &str = include_str!("config_keys.txt");
const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/config_keys.txt");

/// A group config of level 5 that only tests have.
const LATER_KEY: &str = "test.later";

#[test]
fn each_level_has_the_config_keys_of_the_golden_file() {
    let tables = [
        ("topic", ConfigKey::TOPIC),
        ("broker", ConfigKey::BROKER),
        ("group", ConfigKey::GROUP),
        ("cluster", ConfigKey::CLUSTER),
    ];
    let keys = tables
        .iter()
        .flat_map(|(kind, keys)| keys.iter().map(move |key| (kind, key)))
        .filter(|(_, key)| key.name() != LATER_KEY);
    let levels = MetadataLevel::FOURTH.get()..=LevelRange::SUPPORTED.max.get();
    let mut lines = Vec::new();
    for level in levels.clone() {
        let added = keys.clone().filter(|(_, key)| key.level().get() == level);
        lines.push(format!("Level {level} adds {} keys", added.clone().count()));
        lines.extend(added.map(|(kind, key)| format!("{kind} {}", key.rules())));
    }
    for (_, key) in keys {
        assert!(levels.contains(&key.level().get()), "{key:?}");
    }
    golden::hold(&(lines.join("\n") + "\n"), GOLDEN, PATH).unwrap();
}

/// A build without the key treats it as it treats `test.never`.
#[test]
fn below_its_level_a_key_is_treated_as_by_a_build_without_it() {
    let mut c = formed(1, 5);
    c.ok(&upgrade(1, 1, 1, 5));
    c.ok(&raise(1, 4));
    let group = || ConfigResource::Group("g".to_owned());
    let [later, never] = [LATER_KEY, "test.never"].map(|key| {
        c.ok(&delete(group(), key));
        c.refused(&set(group(), key, "1")).to_string()
    });
    assert_eq!(later.replace(LATER_KEY, "test.never"), never);

    c.ok(&raise(4, 5));
    let image = c.image();
    let mut restored = c.machine.restore(&mut image.as_slice()).unwrap();
    c.ok(&set(group(), LATER_KEY, "1"));
    assert_eq!(c.state().configs().get(&group())[LATER_KEY], "1");
    restored.apply(&c.history[c.history.len() - 1..]).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
}
