//! Reads the validity period of this node's own certificates. Verification of peers is left to
//! webpki.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

use super::x509::{elements, inside};

/// The period from `notBefore` to `notAfter` of a certificate in DER format (RFC 5280, section
/// 4.1.2.5). `None` if it is malformed.
pub fn validity(certificate: &[u8]) -> Option<RangeInclusive<SystemTime>> {
    // yasna overflows when it skips a field with a huge length.
    let _fields = elements(inside(certificate)?.first()?.content)?;
    let (start, end) = yasna::parse_ber(certificate, |reader| {
        leading_fields(reader, |certificate| {
            leading_fields(certificate.next(), period)
        })
    })
    .ok()?;
    let at =
        |seconds| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).ok()?));
    // Some CAs start the period before 1970.
    Some(at(start.max(0))?..=at(end)?)
}

/// Reads the start of a sequence with `read`, and skips the rest.
fn leading_fields<T>(
    reader: BERReader<'_, '_>,
    read: impl FnOnce(&mut BERReaderSeq<'_, '_>) -> ASN1Result<T>,
) -> ASN1Result<T> {
    reader.read_sequence(|fields| {
        let value = read(fields)?;
        while fields.read_optional(|field| field.read_der())?.is_some() {}
        Ok(value)
    })
}

/// Reads the fields of a `TBSCertificate` up to its validity.
fn period(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<(i64, i64)> {
    let has_version = fields.next().lookahead_tag()? == Tag::context(0);
    // Skip the version, the serial number, the signature algorithm and the issuer.
    for _ in 0..3 + usize::from(has_version) {
        fields.next().read_der()?;
    }
    fields
        .next()
        .read_sequence(|times| Ok((seconds(times.next())?, seconds(times.next())?)))
}

/// Reads a time as seconds since 1970.
fn seconds(time: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(if time.lookahead_tag()? == TAG_UTCTIME {
        time.read_utctime()?.datetime().unix_timestamp()
    } else {
        time.read_generalized_time()?.datetime().unix_timestamp()
    })
}

#[cfg(test)]
mod tests {
    use yasna::tags::TAG_GENERALIZEDTIME;

    use super::*;

    /// The period of a certificate with these times, in seconds since 1970.
    fn read(has_version: bool, times: [&str; 2]) -> Option<[u64; 2]> {
        let fields = |fields: &mut yasna::DERWriterSeq<'_>| {
            if has_version {
                fields
                    .next()
                    .write_tagged(Tag::context(0), |version| version.write_u8(2));
            }
            (0..3).for_each(|_| fields.next().write_null());
            fields.next().write_sequence(|period| {
                for time in times {
                    let tag = if time.len() == 13 {
                        TAG_UTCTIME
                    } else {
                        TAG_GENERALIZEDTIME
                    };
                    period
                        .next()
                        .write_tagged_implicit(tag, |text| text.write_bytes(time.as_bytes()));
                }
            });
            fields.next().write_null();
        };
        let certificate = yasna::construct_der(|writer| {
            writer.write_sequence(|certificate| {
                certificate.next().write_sequence(fields);
                certificate.next().write_null();
            });
        });
        let period = validity(&certificate)?;
        Some(
            [period.start(), period.end()]
                .map(|at| at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()),
        )
    }

    #[test]
    fn times_of_certificates_are_read() {
        for (times, expected) in [
            (["700101000000Z", "491231235959Z"], Some([0, 2_524_607_999])),
            (
                ["20240229120000Z", "20500101000000Z"],
                Some([1_709_208_000, 2_524_608_000]),
            ),
            (
                ["500101000000Z", "99991231235959Z"],
                Some([0, 253_402_300_799]),
            ),
            (["700101000000Z", "991331000000Z"], None),
            (["500101000000Z", "600101000000Z"], None),
        ] {
            assert_eq!(
                [read(true, times), read(false, times)],
                [expected; 2],
                "{times:?}"
            );
        }
        assert_eq!(validity(&[0x30, 0x84, 0xFF, 0xFF, 0xFF, 0xFF]), None);
        assert_eq!(validity(&[]), None);
        let huge_serial = b"\x30\x0c\x30\x0a\x02\x88\xff\xff\xff\xff\xff\xff\xff\xff";
        assert_eq!(validity(huge_serial), None);
    }
}
