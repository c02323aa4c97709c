//! What a node's program has found out about itself, and the events of its client ports.

use std::time::Duration;

use rivven_core_types::wire;
use serde::{Deserialize, Serialize};

/// Maximum numbers of faults, listeners and settings in a report.
const MAX_FAULTS: usize = 16;
const MAX_LISTENERS: usize = 16;
const MAX_SETTINGS: usize = 128;
/// Maximum length of a text, in bytes.
const MAX_TEXT_BYTES: usize = 400;

/// What the program has set with [`set_evidence`](crate::ClusterCoordinator::set_evidence).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Evidence {
    /// What fails on the node, the most severe first.
    pub faults: Vec<FaultReport>,
    /// The node's Kafka listeners.
    pub listeners: Vec<ListenerReport>,
    /// The keys and values of the settings that must be equal on all nodes. A peer leaves them out
    /// if they equal those of the node that asks.
    pub settings: Vec<(String, String)>,
}

/// A fault of the node. The node writes the texts itself, so that an older build can display a
/// newer kind of fault.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FaultReport {
    /// The code of its cause.
    pub cause: String,
    /// `critical`, `warning` or `notice`.
    pub severity: String,
    /// A clause that is the same on all nodes with this fault.
    pub what: String,
    /// A clause about the latest occurrence. It may be empty.
    pub detail: String,
    /// Whether an outage, such as a node that is down, may explain it.
    pub is_symptom: bool,
}

/// A Kafka listener, as a client meets it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListenerReport {
    /// Its name.
    pub name: String,
    /// Its advertised address.
    pub address: String,
    /// The protocol, with whatever else a client must match.
    pub protocol: String,
    /// Whether clients have produced, fetched or committed there since the node started.
    pub is_used: bool,
    /// Why the advertised address does not lead the node to this listener.
    pub address_fault: Option<String>,
    /// Whether that fault is only that the node cannot connect.
    pub is_unreachable: bool,
    /// Whether clients have been served there since that fault began.
    pub is_reached: bool,
    /// Why clients cannot accept the certificate.
    pub certificate_fault: Option<String>,
    /// Who has signed the certificate. Empty without TLS.
    pub signer: String,
    /// Whether the signer has changed to an unknown CA while the node ran.
    pub is_signer_new: bool,
    /// Whether clients have connected and been served since the signer or the fault changed.
    pub is_accepted: bool,
    /// The hashes of the listener's certificate and of the one at its advertised address.
    pub certificates: Option<(u64, u64)>,
}

impl Evidence {
    /// Cuts it down to the bounds of a report.
    pub(super) fn bound(&mut self) {
        self.faults.truncate(MAX_FAULTS);
        self.listeners.truncate(MAX_LISTENERS);
        self.settings.truncate(MAX_SETTINGS);
        let cut = |text: &mut String| {
            let end = (0..=MAX_TEXT_BYTES).rfind(|end| text.is_char_boundary(*end));
            text.truncate(end.unwrap_or(0));
        };
        for fault in &mut self.faults {
            cut(&mut fault.what);
            cut(&mut fault.detail);
        }
        for listener in &mut self.listeners {
            cut(&mut listener.protocol);
            cut(&mut listener.signer);
            listener.address_fault.iter_mut().for_each(cut);
            listener.certificate_fault.iter_mut().for_each(cut);
        }
        self.settings.iter_mut().for_each(|(_, value)| cut(value));
    }

    pub(super) fn settings_hash(&self) -> [u8; 8] {
        wire::hash(0, &self.settings).to_be_bytes()
    }
}

/// Whose fault a refusal is. A later variant outranks an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Blame {
    /// The request is wrong or not allowed.
    Client,
    /// The cluster is at fault if the refusal lasts longer than a change of leader.
    Transient,
    /// The cluster is at fault.
    Cluster,
}

/// The kind of service that a client asks for. A success in one kind does not cancel a refusal in
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Service {
    /// To log in.
    Login,
    /// To produce.
    Write,
    /// Anything else, such as to fetch or to commit.
    Other,
}

/// Something that has happened to a client. The coordinator does not own the clients' ports.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum ClientEvent<'a> {
    /// A client has completed the handshake and login of a listener with TLS or SASL.
    Connected {
        /// The listener's name.
        listener: &'a str,
        /// The client's principal.
        principal: &'a str,
    },
    /// A client has produced, fetched or committed. These events are a sample.
    Served {
        /// The listener's name.
        listener: &'a str,
        /// The client's principal.
        principal: &'a str,
        /// What the client got.
        service: Service,
        /// The topic or group.
        subject: &'a str,
    },
    /// A connection or a request was refused or held back.
    Refused {
        /// Whose fault it is.
        blame: Blame,
        /// A clause that is the same for all refusals of this kind.
        what: &'a str,
        /// The client's principal, if it has one yet.
        principal: &'a str,
        /// What the client wanted.
        service: Service,
        /// The topic or group, if there is one.
        subject: &'a str,
        /// The reason in words, if there is one.
        detail: &'a str,
        /// For how long the client is held back.
        pause: Duration,
    },
}
