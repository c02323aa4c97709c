//! Implements `rivven-node group` as a client of the Kafka port, so it sees the same state as any
//! other Kafka tool.

use kafka_protocol::messages::ListGroupsRequest;
use rivven_cluster::types::Address;
use serde::Serialize;

use super::output::{self, Row, render};
use super::{Action, Outcome, change, describe, reset};
use crate::cli::kafka_client::{Client, Result, check, text};

const LIST_GROUPS_VERSION: i16 = 5;

/// Runs a command.
pub(crate) fn run(bootstrap: Vec<Address>, action: &Action, json: bool) -> Result<Outcome> {
    let mut client = Client::new(bootstrap);
    let client = &mut client;
    let done = match action {
        Action::Describe { groups } => return describe::run(client, groups, json),
        Action::List { states } => list(client, states, json),
        Action::Delete { groups } => change::delete(client, groups, json),
        Action::DeleteOffsets { group, topics } => {
            change::delete_offsets(client, group, topics, json)
        }
        Action::Reset {
            group,
            to,
            topics,
            execute,
        } => reset::run(client, group, *to, topics, *execute, json),
        Action::RemoveMember { group, who } => change::remove_member(client, group, who, json),
    };
    Ok(Outcome {
        text: done?,
        refused: None,
    })
}

#[derive(Serialize)]
struct Listed {
    group: String,
    #[serde(rename = "type")]
    kind: String,
    protocol: String,
    state: String,
}

impl Row for Listed {
    const HEAD: &'static [&'static str] = &["GROUP", "TYPE", "PROTOCOL", "STATE"];

    fn cells(&self) -> Vec<String> {
        [&self.group, &self.kind, &self.protocol, &self.state]
            .map(|cell| output::or_dash(cell))
            .to_vec()
    }
}

fn list(client: &mut Client, states: &[String], json: bool) -> Result<String> {
    let request = ListGroupsRequest::default()
        .with_states_filter(states.iter().map(|state| text(state)).collect());
    // One node coordinates all groups, so any group id finds it.
    let found = client.at_coordinator("-", LIST_GROUPS_VERSION, &request, |a| a.error_code)?;
    check(found.error_code, || "cannot list the groups".to_owned())?;
    let listed = found.groups.into_iter().map(|group| Listed {
        group: group.group_id.to_string(),
        kind: group.group_type.to_string(),
        protocol: group.protocol_type.to_string(),
        state: group.group_state.to_string(),
    });
    let listed: Vec<Listed> = listed.collect();
    if json {
        return output::json(&listed);
    }
    Ok(render(&listed))
}
