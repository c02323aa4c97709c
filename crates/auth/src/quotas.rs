//! Client quotas: rates by user and client id (KIP-13, KIP-55, KIP-124, KIP-546, KIP-599), and by
//! IP address (KIP-612).

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::error::SecurityError;
use crate::kinds;
use crate::limits::check_name;

/// The highest rate: Kafka stores rates as signed 64-bit numbers.
const MAX_RATE: u64 = i64::MAX.unsigned_abs();

/// What a quota limits on each broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QuotaKey {
    /// `producer_byte_rate`.
    ProducerByteRate,
    /// `consumer_byte_rate`.
    ConsumerByteRate,
    /// `request_percentage`: the share of one thread's time that requests may take.
    RequestPercentage,
    /// `controller_mutation_rate`: the partitions that may be created or deleted per second.
    ControllerMutationRate,
    /// `connection_creation_rate`: new connections per second. It is the only key of an address.
    ConnectionCreationRate,
}

impl QuotaKey {
    /// All keys.
    pub const VARIANTS: &[Self] = &[
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Returns the rate that stands for Kafka's value 1. A key that takes fractions counts in
    /// millionths.
    pub const fn scale(self) -> u64 {
        match self {
            Self::RequestPercentage | Self::ControllerMutationRate => 1_000_000,
            Self::ProducerByteRate | Self::ConsumerByteRate | Self::ConnectionCreationRate => 1,
        }
    }

    /// Returns the number of the metadata level that introduces the key.
    pub const fn level(self) -> u16 {
        match self {
            Self::ProducerByteRate | Self::ConsumerByteRate => 5,
            Self::RequestPercentage
            | Self::ControllerMutationRate
            | Self::ConnectionCreationRate => 9,
        }
    }

    /// Returns the key's name in Kafka.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }
}

impl fmt::Display for QuotaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Parses a name, ignoring case, `-` and `_`.
impl FromStr for QuotaKey {
    type Err = SecurityError;

    fn from_str(text: &str) -> Result<Self, SecurityError> {
        kinds::parse("quota", text, Self::VARIANTS, Self::name)
    }
}

/// The user, the client id or the address of a [`QuotaEntity`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum QuotaName {
    /// The entity does not distinguish by this part: all values share one quota.
    Absent,
    /// The default. Each user or client id without a quota of its own gets a separate quota of this
    /// size.
    Default,
    /// This value.
    Named(Arc<str>),
}

/// The clients to which a quota applies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "StoredEntity", into = "StoredEntity")]
pub struct QuotaEntity {
    ip: QuotaName,
    user: QuotaName,
    client_id: QuotaName,
}

/// The encoding of an entity. An address takes the place of the user, so that the other entities
/// keep the encoding of metadata level 5.
#[derive(Serialize, Deserialize)]
struct StoredEntity {
    user: StoredUser,
    client_id: QuotaName,
}

#[derive(Serialize, Deserialize)]
enum StoredUser {
    Absent,
    Default,
    Named(Arc<str>),
    Ip(QuotaName),
}

impl From<QuotaEntity> for StoredEntity {
    fn from(
        QuotaEntity {
            ip,
            user,
            client_id,
        }: QuotaEntity,
    ) -> Self {
        let user = match user {
            _ if ip != QuotaName::Absent => StoredUser::Ip(ip),
            QuotaName::Absent => StoredUser::Absent,
            QuotaName::Default => StoredUser::Default,
            QuotaName::Named(name) => StoredUser::Named(name),
        };
        Self { user, client_id }
    }
}

impl From<StoredEntity> for QuotaEntity {
    fn from(StoredEntity { user, client_id }: StoredEntity) -> Self {
        let (ip, user) = match user {
            StoredUser::Ip(ip) => (ip, QuotaName::Absent),
            StoredUser::Absent => (QuotaName::Absent, QuotaName::Absent),
            StoredUser::Default => (QuotaName::Absent, QuotaName::Default),
            StoredUser::Named(name) => (QuotaName::Absent, QuotaName::Named(name)),
        };
        Self {
            ip,
            user,
            client_id,
        }
    }
}

impl QuotaEntity {
    /// Creates an entity. A user is named without `User:`.
    ///
    /// # Errors
    /// [`SecurityError::Invalid`] if both parts are absent, or a name is empty or too long.
    pub fn new(user: QuotaName, client_id: QuotaName) -> Result<Self, SecurityError> {
        let entity = Self {
            ip: QuotaName::Absent,
            user,
            client_id,
        };
        entity.validate().map(|()| entity)
    }

    /// Creates the entity of an IP address. `None` stands for each address without a quota of its own.
    pub fn of_ip(ip: Option<IpAddr>) -> Self {
        let named = |ip: IpAddr| QuotaName::Named(ip.to_canonical().to_string().into());
        Self {
            ip: ip.map_or(QuotaName::Default, named),
            user: QuotaName::Absent,
            client_id: QuotaName::Absent,
        }
    }

    /// Returns the IP address. An entity that has one has neither a user nor a client id.
    pub const fn ip(&self) -> &QuotaName {
        &self.ip
    }

    const fn is_ip(&self) -> bool {
        !matches!(self.ip, QuotaName::Absent)
    }

    /// Returns the user.
    pub const fn user(&self) -> &QuotaName {
        &self.user
    }

    /// Returns the client id.
    pub const fn client_id(&self) -> &QuotaName {
        &self.client_id
    }

    const fn parts(&self) -> [(&'static str, &QuotaName); 3] {
        [
            ("user", &self.user),
            ("client-id", &self.client_id),
            ("ip", &self.ip),
        ]
    }

    fn validate(&self) -> Result<(), SecurityError> {
        let is_client = self.user != QuotaName::Absent || self.client_id != QuotaName::Absent;
        if is_client == self.is_ip() {
            let reason = "a quota needs a user, a client id or both, or else an address".to_owned();
            return Err(SecurityError::invalid(reason));
        }
        for (what, part) in self.parts() {
            if let QuotaName::Named(name) = part {
                check_name(what, name).map_err(SecurityError::invalid)?;
            }
        }
        Ok(())
    }
}

/// For example `user=alice, client-id=<default>`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (what, part) in self.parts() {
            match part {
                QuotaName::Absent => continue,
                QuotaName::Default => write!(f, "{separator}{what}=<default>")?,
                QuotaName::Named(name) => write!(f, "{separator}{what}={name}")?,
            }
            separator = ", ";
        }
        Ok(())
    }
}

/// Sets or removes one quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    entity: QuotaEntity,
    key: QuotaKey,
    rate: Option<u64>,
}

impl QuotaChange {
    /// Sets the quota to `rate`, in the key's [scale](QuotaKey::scale), or removes it if `rate` is
    /// `None`.
    ///
    /// # Errors
    /// [`SecurityError::Invalid`] if the rate is 0 or above `i64::MAX`, or the key does not fit
    /// the entity.
    pub fn new(
        entity: QuotaEntity,
        key: QuotaKey,
        rate: Option<u64>,
    ) -> Result<Self, SecurityError> {
        let change = Self { entity, key, rate };
        change.validate().map(|()| change)
    }

    /// Returns the entity.
    pub const fn entity(&self) -> &QuotaEntity {
        &self.entity
    }

    /// Returns the key.
    pub const fn key(&self) -> QuotaKey {
        self.key
    }

    /// Returns the new rate, or `None` if the quota is removed.
    pub const fn rate(&self) -> Option<u64> {
        self.rate
    }

    pub(crate) fn validate(&self) -> Result<(), SecurityError> {
        if self.entity.is_ip() != (self.key == QuotaKey::ConnectionCreationRate) {
            let whom = match self.entity.is_ip() {
                true => "users and client ids",
                false => "IP addresses",
            };
            return Err(SecurityError::invalid(format!(
                "{} applies only to {whom}",
                self.key
            )));
        }
        match self.rate {
            None | Some(1..=MAX_RATE) => self.entity.validate(),
            Some(rate) => Err(SecurityError::invalid(format!(
                "{} {rate} is out of range 1..={MAX_RATE}",
                self.key
            ))),
        }
    }
}

/// The quotas of one entity, each in its key's [scale](QuotaKey::scale).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QuotaRates([Option<u64>; QuotaKey::VARIANTS.len()]);

impl QuotaRates {
    /// Returns one quota, if it is set.
    pub const fn get(&self, key: QuotaKey) -> Option<u64> {
        self.0[key as usize]
    }

    /// Iterates over the quotas that are set.
    pub fn iter(&self) -> impl Iterator<Item = (QuotaKey, u64)> + use<> {
        let (rates, keys) = (*self, QuotaKey::VARIANTS.iter());
        keys.filter_map(move |key| Some((*key, rates.get(*key)?)))
    }
}

/// A map from [`QuotaName`] that is searched without building a key.
#[derive(Clone)]
struct ByName<T> {
    absent: Option<T>,
    default: Option<T>,
    named: RedBlackTreeMapSync<Arc<str>, T>,
}

impl<T> Default for ByName<T> {
    fn default() -> Self {
        Self {
            absent: None,
            default: None,
            named: RedBlackTreeMapSync::new_sync(),
        }
    }
}

impl<T> ByName<T> {
    fn get(&self, name: &QuotaName) -> Option<&T> {
        match name {
            QuotaName::Absent => self.absent.as_ref(),
            QuotaName::Default => self.default.as_ref(),
            QuotaName::Named(name) => self.named.get(name),
        }
    }

    fn set(&mut self, name: &QuotaName, value: Option<T>) {
        match (name, value) {
            (QuotaName::Absent, value) => self.absent = value,
            (QuotaName::Default, value) => self.default = value,
            (QuotaName::Named(name), Some(value)) => self.named.insert_mut(Arc::clone(name), value),
            (QuotaName::Named(name), None) => drop(self.named.remove_mut(name)),
        }
    }

    /// The values that apply to the name, most specific first.
    fn candidates<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let (default, absent) = (self.default.as_ref(), self.absent.as_ref());
        [self.named.get(name), default, absent]
            .into_iter()
            .flatten()
    }

    fn values(&self) -> impl Iterator<Item = &T> {
        let unnamed = self.absent.iter().chain(&self.default);
        unnamed.chain(self.named.values())
    }
}

/// All client quotas. Cloning is O(1).
#[derive(Clone, Default)]
pub struct Quotas {
    /// By user, then by client id.
    entities: ByName<ByName<(QuotaEntity, QuotaRates)>>,
    addresses: ByName<(QuotaEntity, QuotaRates)>,
    len: usize,
}

impl Quotas {
    /// Returns whether no quota is set.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of entities that have a quota.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Iterates over the entities that have a quota, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, QuotaRates)> {
        let entries = self.entities.values().flat_map(ByName::values);
        let entries = entries.chain(self.addresses.values());
        entries.map(|(entity, rates)| (entity, *rates))
    }

    /// Returns the quotas of exactly this entity.
    pub fn get(&self, entity: &QuotaEntity) -> QuotaRates {
        let clients = self.entities.get(&entity.user);
        let entry = match entity.is_ip() {
            true => self.addresses.get(&entity.ip),
            false => clients.and_then(|clients| clients.get(&entity.client_id)),
        };
        entry.map(|(_, rates)| *rates).unwrap_or_default()
    }

    /// Returns the entity whose quota applies to a client, and the rate. It does not allocate.
    ///
    /// As in Kafka, a named user precedes the default user, which precedes no user. Among the
    /// entities of one user, the client id decides in the same way.
    pub fn lookup(
        &self,
        user: &str,
        client_id: &str,
        key: QuotaKey,
    ) -> Option<(&QuotaEntity, u64)> {
        let users = self.entities.candidates(user);
        let mut entries = users.flat_map(|clients| clients.candidates(client_id));
        entries.find_map(|(entity, rates)| Some((entity, rates.get(key)?)))
    }

    /// Returns how many connections per second an address may open, if that is limited.
    pub fn connection_rate(&self, ip: IpAddr) -> Option<u64> {
        let (_, rates) = self
            .addresses
            .candidates(&ip.to_canonical().to_string())
            .next()?;
        rates.get(QuotaKey::ConnectionCreationRate)
    }

    /// Iterates over the changes that build these quotas from none.
    pub(crate) fn changes(&self) -> impl Iterator<Item = QuotaChange> {
        self.iter().flat_map(|(entity, rates)| {
            rates.iter().map(|(key, rate)| QuotaChange {
                entity: entity.clone(),
                key,
                rate: Some(rate),
            })
        })
    }

    /// Applies a change, and returns the change that undoes it.
    pub(crate) fn apply(&mut self, change: &QuotaChange) -> QuotaChange {
        let QuotaChange { entity, key, rate } = change;
        let old = self.get(entity);
        let mut new = old;
        new.0[*key as usize] = *rate;
        let is_set = |rates| rates != QuotaRates::default();
        self.len = self.len + usize::from(is_set(new)) - usize::from(is_set(old));
        let entry = is_set(new).then(|| (entity.clone(), new));
        if entity.is_ip() {
            self.addresses.set(&entity.ip, entry);
        } else {
            let mut clients = self.entities.get(&entity.user).cloned().unwrap_or_default();
            clients.set(&entity.client_id, entry);
            let has_quotas = clients.values().next().is_some();
            self.entities
                .set(&entity.user, has_quotas.then_some(clients));
        }
        QuotaChange {
            rate: old.get(*key),
            ..change.clone()
        }
    }
}

impl fmt::Debug for Quotas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::wire;

    use super::*;

    #[test]
    fn every_key_and_entity_keeps_its_encoding() {
        let user = QuotaEntity::new(QuotaName::Named("a".into()), QuotaName::Default).unwrap();
        for (entity, key, bytes) in [
            (
                user.clone(),
                QuotaKey::ConsumerByteRate,
                &[2, 1, b'a', 1, 1][..],
            ),
            (
                user.clone(),
                QuotaKey::RequestPercentage,
                &[2, 1, b'a', 1, 2],
            ),
            (user, QuotaKey::ControllerMutationRate, &[2, 1, b'a', 1, 3]),
            (
                QuotaEntity::of_ip(None),
                QuotaKey::ConnectionCreationRate,
                &[3, 1, 0, 4],
            ),
        ] {
            let change = QuotaChange::new(entity, key, Some(7)).unwrap();
            assert_eq!(
                wire::encode(0, &change, 99).unwrap(),
                [&[0], bytes, &[1, 7]].concat()
            );
        }
    }
}
