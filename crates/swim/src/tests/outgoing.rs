//! A detector with empty gossip queues, and a decoder for the datagrams that it sends.

use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::MonoTime;

use super::peer::{Peer, addr, detector, info};
use crate::wire::message::{GossipItem, Message};
use crate::wire::profile::Profile;
use crate::{Destination, Detector, Input, Output};

/// Node 0, which has always known nodes 1 to `others`.
pub(super) fn among(others: u16) -> Detector {
    among_with_metadata(others, 0)
}

pub(super) fn among_with_metadata(others: u16, bytes: usize) -> Detector {
    let mut detector = detector();
    let keys = detector.envelope.keys();
    let profile = |node| Arc::new(Profile::new(info(node), 1, 0, keys, zeros(bytes)).unwrap());
    detector
        .members
        .add_alive(&(1..=others).map(profile).collect::<Vec<_>>());
    detector
}

pub(super) fn zeros(length: usize) -> Bytes {
    vec![0; length].into()
}

pub(super) fn handle(detector: &mut Detector, now: MonoTime, input: Input<'_>) -> Vec<Output> {
    let mut out = Vec::new();
    detector.handle(now, input, &mut out);
    out
}

/// A datagram as its receiver opens it.
pub(super) struct Sent {
    pub(super) to: u16,
    body: Vec<u8>,
}

impl Sent {
    pub(super) fn open(output: &Output) -> Option<Self> {
        let Output::Send {
            to: Destination::Socket(to),
            payload,
        } = output
        else {
            return None;
        };
        let to = to.port() - addr(0).port();
        let body = Peer::new(to, 1)
            .envelope
            .open(payload)
            .unwrap()
            .body
            .to_vec();
        Some(Self { to, body })
    }

    pub(super) fn all(out: &[Output]) -> Vec<Self> {
        out.iter().filter_map(Self::open).collect()
    }

    pub(super) fn message(&self) -> Message<'_> {
        Message::read(&self.body).unwrap().0
    }

    pub(super) fn items(&self) -> Vec<GossipItem<'_>> {
        let (.., mut reader) = Message::read(&self.body).unwrap();
        std::iter::from_fn(|| GossipItem::read(&mut reader).unwrap()).collect()
    }
}
