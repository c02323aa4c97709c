//! `config`: shows and changes the configs of a group.

use rivven_cluster::metadata::ConfigKey;
use serde_json::json;

use crate::configs::{self, ChangeArgs, Owner};
use crate::console::Console;
use crate::failure::Failure;
use crate::kafka_client::KafkaArgs;

/// Show or change the configs of a share group or a group of the consumer protocol; it need not exist
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node group config billing
  rivven-node group config billing --set consumer.session.timeout.ms=10s")]
pub(crate) struct ConfigArgs {
    /// The group
    group: String,
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    kafka: KafkaArgs,
}

pub(super) fn run(args: &ConfigArgs, console: Console) -> Result<(), Failure> {
    let (owner, changes) = (Owner::Group(&args.group), args.change.changes()?);
    let mut client = args.kafka.client()?;
    // The cluster, like Kafka, takes the removal of any key.
    let is_unknown = |key: &&String| ConfigKey::GROUP.iter().all(|known| known.name() != *key);
    if let Some(key) = args.change.unset.iter().find(is_unknown) {
        return Err(configs::unknown(
            key,
            owner.misspelt(&vec![(key.as_str(), None)]),
        ));
    }
    let checked = owner.alter(&mut client, &changes, true)?;
    checked.map_err(|refusal| refusal.of_validation(owner.misspelt(&changes)))?;
    let altered = owner.alter(&mut client, &changes, false)?;
    altered.map_err(|refusal| Failure::Failed(refusal.of_change()))?;
    let mut configs = owner.describe(&mut client)?;
    // The others have no effect on this kind of group.
    let is_of_queue = |name: &str| name.starts_with("share.") || name.starts_with("errors.");
    let is_share = configs
        .iter()
        .any(|c| !c.is_default && is_of_queue(&c.name))
        || super::share::exists(&mut client, &args.group).unwrap_or(false);
    configs.retain(|config| {
        !config.is_default
            || config.name.starts_with("consumer.")
            || is_share && is_of_queue(&config.name)
    });
    let letters = changes
        .iter()
        .find(|(key, _)| *key == super::redrive::TOPIC_KEY);
    if let Some(topic) = letters
        .and_then(|(_, name)| *name)
        .filter(|n| !n.is_empty())
        && let Ok(metadata) = client.metadata(&[topic.to_owned()])
        && rivven_kafka_client::find_topic(&metadata, topic).is_none()
    {
        console.note(&format!(
            "note: there is no topic {topic:?} yet; `rivven-node topic create {topic}` creates it"
        ));
    }
    let value = json!({"group": args.group, "configs": configs});
    console.print(&value, || configs::render(&configs));
    Ok(())
}
