//! The flags that name a Kafka port, and the exit status of each error of the client.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use rivven_cluster::types::Address;
pub(crate) use rivven_kafka::security::Operation;
use rivven_kafka_client::requests::METADATA_VERSION;
pub(crate) use rivven_kafka_client::requests::text;
pub(crate) use rivven_kafka_client::{
    Client, ClientError, Resource, Result, address, check, is_denial, reason,
};

use super::connection::{AddressFlag as _, ConnectionArgs, Port, Target};
use super::console::Console;
use super::failure::Failure;

/// The flags that name a Kafka port.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct KafkaArgs {
    /// The Kafka port of any node, or several separated by commas
    /// [default: $RIVVEN_BOOTSTRAP, the settings file, or 127.0.0.1:9092]
    #[arg(verbatim_doc_comment, short, long, addresses_instead_of = "config")]
    #[arg(visible_aliases = ["brokers", "bootstrap-server"])]
    bootstrap: Vec<Address>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl KafkaArgs {
    pub(super) fn target(&self) -> Target<'_> {
        self.connection.target(Port::Kafka, &self.bootstrap)
    }

    /// It may ask for the password, so a command calls it once.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        client_of(self.target())
    }
}

pub(crate) fn client_of(target: Target<'_>) -> Result<Client, Failure> {
    Ok(clients_of(target)?())
}

/// Makes any number of clients, and asks for the password at most once.
pub(crate) fn clients_of(
    target: Target<'_>,
) -> Result<impl Fn() -> Client + Sync + use<>, Failure> {
    let (bootstrap, connector) = target.resolve()?;
    let note = |text: &str| Console::new(false).note(text);
    Ok(move || Client::new(bootstrap.clone(), connector.clone(), note))
}

/// The metadata of all topics that the client may describe, except the internal one.
pub(crate) fn all_topics(client: &mut Client) -> Result<MetadataResponse> {
    let request = MetadataRequest::default().with_topics(None);
    let mut metadata = client.any(METADATA_VERSION, &request)?;
    metadata.topics.retain(|topic| !topic.is_internal);
    Ok(metadata)
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::BadInput(text) => Self::BadInput(text),
            ClientError::Refused { code, .. } if is_bad_input(code) => {
                Self::BadInput(error.to_string())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Whether the error code blames a name or a value in the request.
fn is_bad_input(code: i16) -> bool {
    [
        ResponseError::GroupIdNotFound,
        ResponseError::InvalidConfig,
        ResponseError::InvalidGroupId,
        ResponseError::InvalidPartitions,
        ResponseError::InvalidReplicationFactor,
        ResponseError::InvalidTopicException,
        ResponseError::TopicAlreadyExists,
        ResponseError::UnknownTopicOrPartition,
    ]
    .iter()
    .any(|error| error.code() == code)
}
