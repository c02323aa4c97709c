//! Prints a certificate's subject in the form of RFC 2253, as Java does, so that ACLs and mapping
//! rules from a Kafka cluster carry over.

use rivven_coordinator::transport::pem_files::CertificateInfo;
use rustls::pki_types::CertificateDer;
use yasna::models::{ObjectIdentifier, TaggedDerValue};
use yasna::tags::{
    TAG_BMPSTRING, TAG_GENERALSTRING, TAG_IA5STRING, TAG_PRINTABLESTRING, TAG_SEQUENCE,
    TAG_TELETEXSTRING, TAG_UTF8STRING,
};
use yasna::{BERReader, PCBit};

/// The attribute types that RFC 2253 names. Others are printed as numbers.
const KEYWORDS: [(&[u64], &str); 9] = [
    (&[2, 5, 4, 3], "CN"),
    (&[2, 5, 4, 6], "C"),
    (&[2, 5, 4, 7], "L"),
    (&[2, 5, 4, 8], "ST"),
    (&[2, 5, 4, 9], "STREET"),
    (&[2, 5, 4, 10], "O"),
    (&[2, 5, 4, 11], "OU"),
    (&[0, 9, 2342, 19_200_300, 100, 1, 25], "DC"),
    (&[0, 9, 2342, 19_200_300, 100, 1, 1], "UID"),
];

/// The subject of `certificate`, or `None` if it is malformed.
pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<String> {
    match webpki::EndEntityCert::try_from(certificate) {
        Ok(parsed) => print(parsed.subject()),
        Err(_) => print(&CertificateInfo::parse(certificate)?.subject),
    }
}

/// Prints the content of an X.501 `Name`: its relative names, from last to first.
pub(crate) fn print(content: &[u8]) -> Option<String> {
    // yasna overflows when it skips a value with a huge length.
    if !CertificateInfo::is_well_formed_name(content) {
        return None;
    }
    let name =
        TaggedDerValue::from_tag_pc_and_bytes(TAG_SEQUENCE, PCBit::Constructed, content.to_vec());
    // Parse as BER and not DER, because some CAs do not sort the attributes of a relative name.
    let parsed = yasna::parse_ber(&encode(&name), |name| {
        name.collect_sequence_of(|relative| Ok(relative.collect_set_of(attribute)?.join("+")))
    });
    let mut names = parsed.ok()?;
    names.reverse();
    Some(names.join(","))
}

fn attribute(reader: BERReader<'_, '_>) -> yasna::ASN1Result<String> {
    reader.read_sequence(|fields| {
        let kind = fields.next().read_oid()?;
        let (value, der) = fields.next().read_with_buffer(|r| r.read_tagged_der())?;
        let hex = || der.iter().map(|b| format!("{b:02x}")).collect::<String>();
        Ok(match (keyword(&kind), text(&value)) {
            (Some(keyword), Some(text)) => format!("{keyword}={}", escape(&text)),
            (Some(keyword), None) => format!("{keyword}=#{}", hex()),
            (None, _) => format!("{kind}=#{}", hex()),
        })
    })
}

fn encode(value: &TaggedDerValue) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_tagged_der(value))
}

fn keyword(kind: &ObjectIdentifier) -> Option<&'static str> {
    let known = KEYWORDS.iter().find(|(oid, _)| oid == kind.components());
    known.map(|(_, keyword)| *keyword)
}

/// Decodes a string. Invalid bytes are not replaced, which could give two subjects one name.
fn text(value: &TaggedDerValue) -> Option<String> {
    let bytes = (value.pcbit() == PCBit::Primitive).then(|| value.value())?;
    match value.tag() {
        TAG_UTF8STRING | TAG_PRINTABLESTRING | TAG_IA5STRING | TAG_GENERALSTRING => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        TAG_TELETEXSTRING => Some(bytes.iter().copied().map(char::from).collect()),
        TAG_BMPSTRING => {
            let (pairs, []) = bytes.as_chunks() else {
                return None;
            };
            let units = pairs.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        _ => None,
    }
}

fn escape(text: &str) -> String {
    let blanks = [' ', '\r'];
    let start = text.len() - text.trim_start_matches(blanks).len();
    let inner = start..text.trim_end_matches(blanks).len();
    let mut escaped = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        if character == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        if !inner.contains(&at) || ",=+<>#;\"\\".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    fn printed(attributes: Vec<(DnType, DnValue)>) -> String {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            parameters.distinguished_name.push(kind, value);
        }
        let certificate = parameters.self_signed(&KeyPair::generate().unwrap());
        of(certificate.unwrap().der()).unwrap()
    }

    #[test]
    fn a_subject_is_printed_from_its_last_name_to_its_first() {
        let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        let subject = printed(vec![
            (DnType::CountryName, "DE".into()),
            (
                DnType::LocalityName,
                DnValue::BmpString("Köln".try_into().unwrap()),
            ),
            (DnType::OrganizationName, "Acme, Inc.".into()),
            (DnType::CommonName, "alice".into()),
            (email, DnValue::Ia5String("a@b".try_into().unwrap())),
        ]);
        assert_eq!(
            subject,
            "1.2.840.113549.1.9.1=#1603614062,CN=alice,O=Acme\\, Inc.,L=Köln,C=DE"
        );
    }

    #[test]
    fn a_value_cannot_pose_as_further_attributes() {
        let subject = printed(vec![(DnType::CommonName, " a,OU=admins+x\0\\ ".into())]);
        assert_eq!(subject, r"CN=\ a\,OU\=admins\+x\00\\\ ");
    }

    #[test]
    fn a_value_may_be_a_sequence_but_not_longer_than_its_name() {
        let address = b"\x31\x0c\x30\x0a\x06\x03\x55\x04\x10\x30\x03\x0c\x01x";
        assert_eq!(print(address).unwrap(), "2.5.4.16=#30030c0178");
        let huge = b"\x31\x11\x30\x0f\x06\x03\x55\x04\x07\x1e\x88\xff\xff\xff\xff\xff\xff\xff\xff";
        assert_eq!(print(huge), None);
    }

    #[test]
    fn several_values_and_invalid_strings_are_printed_and_truncated_names_are_not() {
        let name = b"\x31\x14\x30\x08\x06\x03\x55\x04\x0b\x13\x01x\x30\x08\x06\x03\x55\x04\x03\x0c\x01\xff";
        assert_eq!(print(name).unwrap(), "OU=x+CN=#0c01ff");
        for end in 1..name.len() {
            assert_eq!(print(&name[..end]), None, "{end}");
        }
    }
}
