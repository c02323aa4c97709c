//! TLS session resumption over QUIC, which 0-RTT requests need.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use rivven_core_types::NodeName;
use rustls::client::Resumption;
use rustls::server::ServerSessionMemoryCache;
use rustls_pki_types::CertificateDer;

use super::tls::identify;
use crate::driver::lock;
use crate::tls::TlsBundle;

/// Maximum number of sessions that the server stores for all peers. Each can be resumed once.
const SESSIONS: usize = 1024;
/// Maximum number of session tickets that the client stores per address.
const TICKETS: usize = 8;
/// Maximum number of addresses for which the client stores tickets.
const MAX_CACHED_ADDRESSES: usize = 1024;

/// Derives TLS server settings that resume sessions and accept early data.
pub(crate) fn accepting(server: &rustls::ServerConfig) -> Arc<rustls::ServerConfig> {
    let mut server = server.clone();
    server.session_storage = ServerSessionMemoryCache::new(SESSIONS);
    server.send_tls13_tickets = 1;
    // QUIC allows no other value (RFC 9001, section 4.6.1).
    server.max_early_data_size = u32::MAX;
    Arc::new(server)
}

/// The TLS sessions with nodes that this node has dialled before, by address.
#[derive(Default)]
pub(crate) struct SessionCache(Mutex<BTreeMap<SocketAddr, CachedSession>>);

/// The state needed to send a 0-RTT request to one node.
struct CachedSession {
    /// Client settings with a ticket store for this address only, since only the issuing node
    /// accepts a ticket.
    client: Arc<rustls::ClientConfig>,
    /// The settings that `client` was derived from. Sessions are discarded when the certificates
    /// change.
    derived_from: Arc<rustls::ClientConfig>,
    /// The certificate chain that the node presented. A resumed handshake carries none, so this
    /// chain is verified instead.
    chain: Vec<CertificateDer<'static>>,
}

impl SessionCache {
    /// The TLS client settings for a connection to `address`.
    pub(crate) fn settings(
        &self,
        tls: &TlsBundle,
        address: SocketAddr,
    ) -> Arc<rustls::ClientConfig> {
        let mut known = lock(&self.0);
        if let Some(known) = known.get(&address)
            && Arc::ptr_eq(&known.derived_from, &tls.client)
        {
            return Arc::clone(&known.client);
        }
        let mut client = rustls::ClientConfig::clone(&tls.client);
        client.resumption = Resumption::in_memory_sessions(TICKETS);
        client.enable_early_data = true;
        let client = Arc::new(client);
        if known.len() >= MAX_CACHED_ADDRESSES {
            // The cache is full, because nodes that moved leave stale entries. Active peers are
            // added again when they are next dialled.
            known.clear();
        }
        let new = CachedSession {
            client: Arc::clone(&client),
            derived_from: Arc::clone(&tls.client),
            chain: Vec::new(),
        };
        known.insert(address, new);
        client
    }

    /// Records the certificate chain that the node at `address` presented.
    pub(crate) fn record_chain(
        &self,
        tls: &TlsBundle,
        address: SocketAddr,
        chain: Vec<CertificateDer<'static>>,
    ) {
        if let Some(known) = lock(&self.0).get_mut(&address)
            && Arc::ptr_eq(&known.derived_from, &tls.client)
        {
            known.chain = chain;
        }
    }

    pub(crate) fn forget_all(&self) {
        lock(&self.0).clear();
    }

    /// Whether the recorded chain of `address` belongs to `expected` and is still trusted.
    pub(crate) fn trusts(&self, tls: &TlsBundle, address: SocketAddr, expected: &NodeName) -> bool {
        let known = lock(&self.0);
        known.get(&address).is_some_and(|known| {
            Arc::ptr_eq(&known.derived_from, &tls.client)
                && identify(tls, &known.chain).is_ok_and(|proven| proven.name == *expected)
        })
    }
}
