//! Parses the certificate fields that rustls does not expose. Unlike rustls, this parser also reads X.509 version 1.
//!
//! The structure is that of RFC 5280, section 4.1.

use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

// Object identifiers are compared in encoded form, because those derived from a UUID have a 128-bit component.
/// 2.5.4.3
const COMMON_NAME: &[u8] = &[6, 3, 85, 4, 3];
/// 2.5.29.17
const ALTERNATIVE_NAMES: &[u8] = &[6, 3, 85, 29, 17];
/// 2.5.29.19
const BASIC_CONSTRAINTS: &[u8] = &[6, 3, 85, 29, 19];
/// 2.5.29.30
const NAME_CONSTRAINTS: &[u8] = &[6, 3, 85, 29, 30];
/// 2.5.29.37
const EXTENDED_KEY_USAGE: &[u8] = &[6, 3, 85, 29, 37];
/// 1.3.6.1.5.5.7.3.1
const SERVER_AUTHENTICATION: &[u8] = &[6, 8, 43, 6, 1, 5, 5, 7, 3, 1];

/// A certificate. Nothing in it is verified.
pub(crate) struct Certificate {
    /// The bytes that the issuer has signed.
    pub(crate) signed: Vec<u8>,
    pub(crate) signature: Vec<u8>,
    pub(crate) is_version_1: bool,
    /// In DER, as are `subject` and `public_key`.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) public_key: Vec<u8>,
    /// The first and last second of the validity period, in Unix time.
    pub(crate) validity: (i64, i64),
    /// The identifier and the value of each extension.
    extensions: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let (signed, signature) = yasna::parse_der(der, |reader| {
            reader.read_sequence(|fields| {
                let (signed, _algorithm) = (fields.next().read_der()?, fields.next().read_der()?);
                Ok((signed, fields.next().read_bitvec_bytes()?.0))
            })
        })
        .ok()?;
        let parsed = yasna::parse_der(&signed, |reader| {
            reader.read_sequence(|fields| {
                let version = fields.read_optional(|field| field.read_tagged(Tag::context(0), |n| n.read_u8()))?;
                let (_serial, _algorithm) = (fields.next().read_der()?, fields.next().read_der()?);
                let issuer = fields.next().read_der()?;
                let validity = fields.next().read_sequence(|times| Ok((time(times.next())?, time(times.next())?)))?;
                let (subject, public_key) = (fields.next().read_der()?, fields.next().read_der()?);
                // Version 1 has no further fields, so parsing fails if a version 1 certificate has extensions.
                let extensions = match version {
                    None => None,
                    Some(_) => fields.read_optional(|field| {
                        field.read_tagged(Tag::context(3), |list| list.collect_sequence_of(extension))
                    })?,
                };
                let (signed, is_version_1, extensions) =
                    (signed.clone(), version.is_none(), extensions.unwrap_or_default());
                Ok(Self { signed, signature, is_version_1, issuer, subject, public_key, validity, extensions })
            })
        });
        parsed.ok()
    }

    fn extension(&self, identifier: &[u8]) -> Option<&[u8]> {
        self.extensions.iter().find(|(known, _)| known == identifier).map(|(_, value)| value.as_slice())
    }

    pub(crate) fn has_alternative_names(&self) -> bool {
        self.extension(ALTERNATIVE_NAMES).is_some()
    }

    pub(crate) fn has_name_constraints(&self) -> bool {
        self.extension(NAME_CONSTRAINTS).is_some()
    }

    /// Returns whether the certificate explicitly states that it is not a CA (`CA:FALSE`).
    pub(crate) fn is_end_entity(&self) -> bool {
        let is_ca = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|fields| {
                let is_ca = fields.read_optional(|field| field.read_bool())?;
                let _path_length = fields.read_optional(|field| field.read_u64())?;
                Ok(is_ca == Some(true))
            })
        };
        self.extension(BASIC_CONSTRAINTS).is_some_and(|value| yasna::parse_ber(value, is_ca) == Ok(false))
    }

    /// Returns whether the extended key usage is absent or includes server authentication.
    pub(crate) fn may_serve(&self) -> bool {
        self.extension(EXTENDED_KEY_USAGE).is_none_or(|value| {
            let purposes = yasna::parse_der(value, |list| list.collect_sequence_of(|purpose| purpose.read_der()));
            purposes.is_ok_and(|purposes| purposes.iter().any(|purpose| purpose == SERVER_AUTHENTICATION))
        })
    }

    /// Returns the first common name of the subject.
    pub(crate) fn common_name(&self) -> Option<String> {
        let attribute = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|fields| Ok((fields.next().read_der()?, fields.next().read_tagged_der()?)))
        };
        let name =
            yasna::parse_der(&self.subject, |name| name.collect_sequence_of(|set| set.collect_set_of(attribute)));
        let (_, value) = name.ok()?.into_iter().flatten().find(|(kind, _)| kind == COMMON_NAME)?;
        value.as_str().map(str::to_owned)
    }
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    })
}

fn extension(reader: BERReader<'_, '_>) -> ASN1Result<(Vec<u8>, Vec<u8>)> {
    reader.read_sequence(|fields| {
        let identifier = fields.next().read_der()?;
        let _critical = fields.read_optional(|field| field.read_bool())?;
        Ok((identifier, fields.next().read_bytes()?))
    })
}
