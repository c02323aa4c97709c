//! The fields of an X.509 certificate that webpki does not expose (RFC 5280, section 4.1).

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use rustls::crypto::ring;
use rustls_pki_types::SubjectPublicKeyInfoDer;
use webpki::RawPublicKeyEntity;

use super::validity::validity;

const VERSION_TAG: u8 = 0xa0;
const EXTENSIONS_TAG: u8 = 0xa3;
const KEY_ID_TAG: u8 = 0x80;
const DNS_NAME_TAG: u8 = 0x82;
const IP_ADDRESS_TAG: u8 = 0x87;

// Object identifiers, as DER encodes them.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 29, 35];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// What a certificate says. Nothing of it is verified.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// Whether it is of version 1, which has no extensions.
    pub is_version_1: bool,
    /// The content of its issuer's name, in DER.
    pub issuer: Vec<u8>,
    /// The content of its subject's name, in DER.
    pub subject: Vec<u8>,
    /// The subject's first common name, if it is UTF-8.
    pub common_name: Option<String>,
    /// Its public key.
    pub public_key: SubjectPublicKeyInfoDer<'static>,
    /// When it is valid.
    pub validity: RangeInclusive<SystemTime>,
    /// The DNS names and IP addresses among its alternative names.
    pub hosts: Vec<String>,
    /// The id of the key that signed it.
    pub authority_key_id: Option<Vec<u8>>,
    /// Whether its extended key usage, if it has one, includes `serverAuth`.
    pub is_for_servers: bool,
    /// Whether its extended key usage, if it has one, includes `clientAuth`.
    pub is_for_clients: bool,
    pub(super) serial: Vec<u8>,
    signed: Vec<u8>,
    algorithm: Vec<u8>,
    signature: Vec<u8>,
}

impl CertificateInfo {
    /// Reads a certificate in DER. `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let [signed, algorithm, signature] = inside(der)?[..] else {
            return None;
        };
        let fields = elements(signed.content)?;
        let has_version = fields.first()?.tag == VERSION_TAG;
        let [serial, named, issuer, _, subject, key, rest @ ..] = &fields[has_version.into()..]
        else {
            return None;
        };
        if named.whole != algorithm.whole || !has_version && !rest.is_empty() {
            return None;
        }
        let mut info = Self {
            is_version_1: !has_version,
            issuer: issuer.content.to_vec(),
            subject: subject.content.to_vec(),
            common_name: common_name(subject.content),
            public_key: key.whole.to_vec().into(),
            validity: validity(der)?,
            hosts: Vec::new(),
            authority_key_id: None,
            is_for_servers: true,
            is_for_clients: true,
            serial: serial.content.to_vec(),
            signed: signed.whole.to_vec(),
            algorithm: algorithm.content.to_vec(),
            signature: signature.content.strip_prefix(&[0])?.to_vec(),
        };
        for extensions in rest.iter().filter(|field| field.tag == EXTENSIONS_TAG) {
            for extension in inside(extensions.content)? {
                let parts = elements(extension.content)?;
                info.add_extension(parts.first()?.content, parts.last()?.content)?;
            }
        }
        Some(info)
    }

    /// Whether a [`subject`](Self::subject) or an [`issuer`](Self::issuer) has valid lengths, down
    /// to the values of its attributes.
    pub fn is_well_formed_name(name: &[u8]) -> bool {
        // A name has sets of attributes, each with a type and a value.
        has_levels(name, 3)
    }

    fn add_extension(&mut self, id: &[u8], value: &[u8]) -> Option<()> {
        match id {
            ALTERNATIVE_NAMES => self.hosts = inside(value)?.iter().filter_map(host).collect(),
            AUTHORITY_KEY_ID => {
                let id = inside(value)?.into_iter().find(|id| id.tag == KEY_ID_TAG);
                self.authority_key_id = id.map(|id| id.content.to_vec());
            }
            EXTENDED_KEY_USAGE => {
                let usages = inside(value)?;
                let has = |wanted| usages.iter().any(|usage| usage.content == wanted);
                (self.is_for_servers, self.is_for_clients) = (has(SERVER_AUTH), has(CLIENT_AUTH));
            }
            _ => {}
        }
        Some(())
    }

    /// Whether it names `issuer` as its issuer, and has a signature of that certificate's key.
    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    pub fn is_signed_by(&self, issuer: &Self) -> bool {
        let Ok(key) = RawPublicKeyEntity::try_from(&issuer.public_key) else {
            return false;
        };
        let all = ring::default_provider()
            .signature_verification_algorithms
            .all;
        let mut named = all
            .iter()
            .filter(|a| *a.signature_alg_id() == *self.algorithm);
        self.issuer == issuer.subject
            && named.any(|a| {
                key.verify_signature(*a, &self.signed, &self.signature)
                    .is_ok()
            })
    }
}

fn host(name: &Element<'_>) -> Option<String> {
    let address = match name.tag {
        DNS_NAME_TAG => return String::from_utf8(name.content.to_vec()).ok(),
        IP_ADDRESS_TAG => <[u8; 4]>::try_from(name.content)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(name.content).map(IpAddr::from)),
        _ => return None,
    };
    Some(address.ok()?.to_string())
}

fn common_name(name: &[u8]) -> Option<String> {
    let sets = elements(name)?;
    let mut attributes = sets
        .iter()
        .filter_map(|set| elements(set.content))
        .flatten();
    attributes.find_map(|attribute| match elements(attribute.content)?[..] {
        [id, value] if id.content == COMMON_NAME => String::from_utf8(value.content.to_vec()).ok(),
        _ => None,
    })
}

/// One value in DER.
#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    pub(super) whole: &'a [u8],
}

/// Splits DER into its values. A client's certificate passes here before it is trusted, and yasna
/// overflows when it skips a value with a huge length.
pub(super) fn elements(mut der: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut found = Vec::new();
    while !der.is_empty() {
        let (&[tag, first], rest) = der.split_first_chunk()?;
        let (length, rest) = match first {
            _ if tag & 0x1f == 0x1f => return None,
            ..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                (digits.iter().fold(0, |n, d| n << 8 | usize::from(*d)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        let whole = &der[..der.len() - rest.len()];
        found.push(Element {
            tag,
            content,
            whole,
        });
        der = rest;
    }
    Some(found)
}

/// Whether `der` splits into values, and these again, to a depth of `levels`.
fn has_levels(der: &[u8], levels: u8) -> bool {
    let splits = |value: &Element<'_>| has_levels(value.content, levels - 1);
    levels == 0 || elements(der).is_some_and(|values| values.iter().all(splits))
}

/// The parts of the one value that `der` holds.
pub(super) fn inside(der: &[u8]) -> Option<Vec<Element<'_>>> {
    match elements(der)?[..] {
        [only] => elements(only.content),
        _ => None,
    }
}
