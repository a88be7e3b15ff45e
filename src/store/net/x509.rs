//! Reads those parts of a certificate that `rustls` does not offer, in all versions of X.509 (RFC 5280, section 4.1).
//!
//! Nothing here checks a signature.

use std::time::{Duration, UNIX_EPOCH};

use der::{Decode, Length, Reader, SliceReader, Tag, TagNumber};
use rustls::pki_types::UnixTime;

/// The tags of the optional fields `version` and `extensions`.
const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };

/// The object identifiers `commonName`, `subjectAltName` and `nameConstraints`.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
pub(super) const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
pub(super) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];

/// The object identifiers `extKeyUsage` and `id-kp-serverAuth`.
const KEY_PURPOSES: &[u8] = &[0x55, 0x1d, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];

/// An element of DER. Its content is parsed only when it is needed, so an odd field that dlock does not use is no error.
#[derive(Clone, Copy)]
struct Element<'a> {
    /// `None` for a type that `der` does not know, such as `UniversalString`.
    tag: Option<Tag>,
    content: &'a [u8],
    /// The tag, the length and the content.
    whole: &'a [u8],
}

impl<'a> Element<'a> {
    /// Returns the first element of `der`.
    fn first(der: &'a [u8]) -> Option<Self> {
        let mut reader = SliceReader::new(der).ok()?;
        let tag = Tag::from_der(&[reader.read_byte().ok()?]).ok();
        let length = read_length(&mut reader).ok()?;
        let content = reader.read_slice(length).ok()?;
        Some(Self { tag, content, whole: der.get(..reader.position().try_into().ok()?)? })
    }

    /// Returns the elements inside this one.
    fn parts(self) -> impl Iterator<Item = Self> {
        let mut rest = self.content;
        std::iter::from_fn(move || Self::first(rest).inspect(|part| rest = &rest[part.whole.len()..]))
    }

    /// Returns whether the first element inside this one is this object identifier.
    fn has_id(self, id: &[u8]) -> bool {
        self.parts().next().is_some_and(|first| first.content == id)
    }

    /// Parses a time. The types of `der` would refuse a year before 1970, and a leap second.
    fn time(self) -> Option<UnixTime> {
        let century = match self.tag {
            Some(Tag::UtcTime) if self.content < b"50".as_slice() => "20",
            Some(Tag::UtcTime) => "19",
            _ => "",
        };
        let text = format!("{century}{}", str::from_utf8(self.content).ok()?);
        let [year, month, day, hour, minute, rest] = [0..4, 4..6, 6..8, 8..10, 10..12, 12..15].map(|at| text.get(at));
        if year? < "1970" {
            return Some(UnixTime::since_unix_epoch(Duration::ZERO));
        }
        let text = format!("{}-{}-{}T{}:{}:{}", year?, month?, day?, hour?, minute?, rest?);
        Some(UnixTime::since_unix_epoch(humantime::parse_rfc3339(&text).ok()?.duration_since(UNIX_EPOCH).ok()?))
    }
}

/// Reads a length, even one that is indefinite or has too many bytes. `der` refuses these, but OpenSSL accepts them.
///
/// An indefinite length counts as 0, so the parts of such an element follow it.
fn read_length(reader: &mut SliceReader) -> der::Result<Length> {
    let Some(first @ 0x80..=0x84) = reader.peek_byte() else { return Length::decode(reader) };
    let mut bytes = [0; 4];
    reader.read_byte()?;
    reader.read_into(&mut bytes[usize::from(0x84 - first)..])?;
    Ok(u32::from_be_bytes(bytes).into())
}

/// The fields of a certificate.
pub(in crate::store) struct Certificate<'a> {
    /// Whether it is of X.509 version 1, which `rustls` does not read.
    pub(super) is_version_1: bool,
    signature: Element<'a>,
    validity: Element<'a>,
    subject: Element<'a>,
    key_info: Element<'a>,
    extensions: Option<Element<'a>>,
}

impl<'a> Certificate<'a> {
    /// Returns `None` if `der` is not a certificate.
    pub(in crate::store) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut fields = Element::first(der)?.parts().next()?.parts().peekable();
        let is_version_1 = fields.next_if(|field| field.tag == Some(VERSION)).is_none();
        // The serial number stands before the signature, and the issuer before the validity.
        let (signature, validity, subject, key_info) = (fields.nth(1)?, fields.nth(1)?, fields.next()?, fields.next()?);
        let extensions = fields.find(|field| field.tag == Some(EXTENSIONS)).and_then(|field| field.parts().next());
        Some(Self { is_version_1, signature, validity, subject, key_info, extensions })
    }

    /// Returns the object identifier of the algorithm that signed the certificate.
    pub(in crate::store) fn signature_algorithm(&self) -> Option<&'a [u8]> {
        Some(self.signature.parts().next()?.content)
    }

    /// Returns the first and the last second in which the certificate is valid.
    pub(super) fn validity(&self) -> Option<(UnixTime, UnixTime)> {
        let mut times = self.validity.parts().map(Element::time);
        times.next()?.zip(times.next()?)
    }

    /// Returns the `commonName` of the subject.
    pub(super) fn common_name(&self) -> Option<&'a [u8]> {
        let attribute =
            self.subject.parts().flat_map(Element::parts).find(|attribute| attribute.has_id(COMMON_NAME))?;
        Some(attribute.parts().nth(1)?.content)
    }

    /// Returns the encoded `subjectPublicKeyInfo`.
    pub(super) fn key_info(&self) -> &'a [u8] {
        self.key_info.whole
    }

    /// Returns the identifier of the public key's algorithm, and the key.
    pub(super) fn key(&self) -> Option<(&'a [u8], &'a [u8])> {
        let mut parts = self.key_info.parts();
        // A bit string begins with the number of its unused bits.
        Some((parts.next()?.content, parts.next()?.content.strip_prefix(&[0])?))
    }

    /// Returns whether a server may use the certificate: it lists no purposes, or that one among them.
    pub(super) fn is_for_servers(&self) -> bool {
        let mut extensions = self.extensions.into_iter().flat_map(Element::parts);
        let Some(extension) = extensions.find(|extension| extension.has_id(KEY_PURPOSES)) else { return true };
        let purposes = extension.parts().last().and_then(|value| value.parts().next());
        purposes.is_some_and(|purposes| purposes.parts().any(|purpose| purpose.content == SERVER_AUTH))
    }

    pub(super) fn has_extension(&self, id: &[u8]) -> bool {
        self.extensions.into_iter().flat_map(Element::parts).any(|extension| extension.has_id(id))
    }
}

#[cfg(test)]
mod tests {
    use super::{Certificate, Element};

    #[test]
    fn times_have_years_of_two_or_four_digits() {
        for (der, seconds) in [
            (&b"\x17\x0d700101000001Z"[..], Some(1)),
            (b"\x17\x0d500101000000Z", Some(0)),
            (b"\x17\x0d490101000000Z", Some(2_493_072_000)),
            (b"\x18\x0f20500101000000Z", Some(2_524_608_000)),
            (b"\x18\x0f19691231235959Z", Some(0)),
            (b"\x18\x0f99991231235959Z", Some(253_402_300_799)),
            (b"\x17\x0b4901010000Z", None),
        ] {
            assert_eq!(Element::first(der).and_then(Element::time).map(|time| time.as_secs()), seconds, "{der:?}");
        }
    }

    #[test]
    fn the_common_name_is_found_in_a_subject_that_only_openssl_accepts() {
        // The organization is a `UniversalString`. The common name has an odd type, and a length with two bytes too many.
        let sample = b"\x30\x2c\x30\x2a\x02\x01\x01\x30\x00\x30\x00\x30\x00\
                       \x30\x1d\x31\x0d\x30\x0b\x06\x03\x55\x04\x0a\x1c\x04\0\0\0o\
                       \x31\x0c\x30\x0a\x06\x03\x55\x04\x03\x1d\x82\x00\x01h\x30\x00";
        assert_eq!(Certificate::parse(sample).and_then(|read| read.common_name()), Some(&b"h"[..]));
    }

    #[test]
    fn a_damaged_certificate_causes_no_panic() {
        let sample = b"\x30\x81\x34\x30\x32\x02\x01\x01\x30\x00\x30\x00\x30\x0f\x17\x0d700101000001Z\
                       \x30\x0c\x31\x0a\x30\x08\x06\x03\x55\x04\x03\x0c\x01h\x30\x06\x30\x00\x03\x02\x00k\xa3\x02\x30\x00";
        assert_eq!(Certificate::parse(sample).and_then(|read| read.common_name()), Some(&b"h"[..]));
        crate::damaged_input::check(&[sample], |input| {
            let _ = Certificate::parse(input).map(|read| (read.validity(), read.common_name(), read.key()));
        });
    }
}
