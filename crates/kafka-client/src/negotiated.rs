//! A connection to a broker of any version.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use kafka_protocol::protocol::Request;
use rivven_core_types::{Address, BoxFuture, Bytes, Gather as _};

use crate::connection::Connector;
use crate::error::Fault;
use crate::frame;
use crate::session::Session;

/// A connection that has logged in, and knows which versions its broker takes. Drop it after a fault
/// or a cancelled call.
#[derive(Debug)]
#[non_exhaustive]
pub struct Negotiated {
    session: Session,
    connector: Connector,
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    issued: i32,
}

impl Negotiated {
    /// Connects, logs in if `connector` has a login, and asks for the versions.
    pub fn open(connector: Connector, address: &Address) -> BoxFuture<'_, Result<Self, Fault>> {
        Box::pin(async move {
            let session = Session::open(&connector, address).await?;
            let mut this = Self {
                session,
                connector,
                versions: BTreeMap::new(),
                issued: 0,
            };
            let apis = this.call(0, &ApiVersionsRequest::default()).await?.api_keys;
            this.versions = apis
                .iter()
                .map(|api| (api.api_key, api.min_version..=api.max_version))
                .gather();
            // Every broker answers that request, so only the next one shows whether a login is missing.
            this.session.has_responded = this.connector.logs_in();
            Ok(this)
        })
    }

    /// The highest of these versions of the request with this key that the broker takes.
    pub fn version(&self, key: i16, usable: RangeInclusive<i16>) -> Result<i16, Fault> {
        let offered = self.versions.get(&key);
        usable
            .rev()
            .find(|version| offered.is_some_and(|offered| offered.contains(version)))
            .ok_or_else(|| {
                let name = ApiKey::try_from(key)
                    .map_or_else(|()| key.to_string(), |api| format!("{api:?}"));
                Fault::Malformed(format!(
                    "it takes no version of {name} that this client has"
                ))
            })
    }

    /// Whether the login still lasts. Open another connection if it does not.
    pub fn is_current(&self) -> bool {
        self.session.is_current()
    }

    /// Sends a request, and returns its response.
    pub async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Fault> {
        self.issued = self.issued.wrapping_add(1);
        let request = frame::encode(self.connector.client_id, self.issued, version, request)?;
        frame::decode::<R>(self.exchange(&request).await?, self.issued, version)
    }

    /// The part of [`Self::call`] that is compiled once for all requests.
    fn exchange<'a>(&'a mut self, frame: &'a [u8]) -> BoxFuture<'a, Result<Bytes, Fault>> {
        Box::pin(self.session.exchange(&self.connector, frame))
    }
}
