//! X.509 certificates of any version, and those that the proxy presents.

use std::fmt::Write as _;
use std::sync::Arc;

use jiff::Timestamp;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, UnixTime,
};
use tokio_rustls::rustls::sign::CertifiedKey;
use webpki::RawPublicKeyEntity;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::{Decode as _, Encode as _, Tag, Tagged as _};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::name::Name;
use x509_cert::time::Time;

/// The attributes of a distinguished name, each as its OID and OpenSSL's name for it.
const ATTRIBUTES: &str = "2.5.4.3=CN 2.5.4.4=SN 2.5.4.5=serialNumber 2.5.4.6=C 2.5.4.7=L 2.5.4.8=ST \
    2.5.4.9=street 2.5.4.10=O 2.5.4.11=OU 2.5.4.12=title 2.5.4.13=description \
    2.5.4.15=businessCategory 2.5.4.17=postalCode 2.5.4.41=name 2.5.4.42=GN 2.5.4.43=initials \
    2.5.4.44=generationQualifier 2.5.4.46=dnQualifier 2.5.4.65=pseudonym 2.5.4.72=role \
    2.5.4.97=organizationIdentifier 1.2.840.113549.1.9.1=emailAddress \
    1.2.840.113549.1.9.2=unstructuredName 0.9.2342.19200300.100.1.1=UID \
    0.9.2342.19200300.100.1.25=DC 1.3.6.1.4.1.311.60.2.1.1=jurisdictionL \
    1.3.6.1.4.1.311.60.2.1.2=jurisdictionST 1.3.6.1.4.1.311.60.2.1.3=jurisdictionC";

/// A parsed certificate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Result<Self, String> {
        let parsed = CertificateInner::from_der(der);
        parsed.map(Self).map_err(|error| format!("invalid certificate: {error}"))
    }

    pub(crate) fn public_key(&self) -> SubjectPublicKeyInfoDer<'static> {
        // What was decoded can be encoded, and an empty key verifies nothing.
        self.0.tbs_certificate().subject_public_key_info().to_der().unwrap_or_default().into()
    }

    /// The subject as in RFC 4514, such as `CN=ada,O=Example`.
    pub(crate) fn subject(&self) -> String {
        distinguished_name(self.0.tbs_certificate().subject())
    }

    pub(crate) fn issuer(&self) -> String {
        distinguished_name(self.0.tbs_certificate().issuer())
    }

    pub(crate) fn serial(&self) -> &[u8] {
        self.0.tbs_certificate().serial_number().as_bytes()
    }

    /// Returns the DNS names and IP addresses, or the common name if there are none.
    pub(crate) fn names(&self) -> Names {
        let signed = self.0.tbs_certificate();
        let mut names = Vec::new();
        let alternatives = signed.get_extension::<SubjectAltName>().ok().flatten();
        for name in alternatives.into_iter().flat_map(|(_, names)| names.0) {
            if let GeneralName::DnsName(name) = name {
                names.push(name.as_str().to_ascii_lowercase());
            } else if let GeneralName::IpAddress(octets) = name {
                let ipv4 = <[u8; 4]>::try_from(octets.as_bytes()).map(std::net::IpAddr::from);
                let ipv6 = <[u8; 16]>::try_from(octets.as_bytes()).map(std::net::IpAddr::from);
                names.extend(ipv4.or(ipv6).map(|address| address.to_string()));
            }
        }
        if names.is_empty() {
            let common = signed.subject().common_name().ok().flatten();
            names.extend(common.map(|name| name.value().to_ascii_lowercase()));
        }
        Names(names)
    }

    pub(crate) fn uris(&self) -> impl Iterator<Item = String> {
        let alternatives = self.signed().get_extension::<SubjectAltName>().ok().flatten();
        alternatives.into_iter().flat_map(|(_, names)| names.0).filter_map(|name| {
            if let GeneralName::UniformResourceIdentifier(uri) = name {
                Some(uri.as_str().to_owned())
            } else {
                None
            }
        })
    }

    pub(super) fn signed(&self) -> &TbsCertificateInner<Raw> {
        self.0.tbs_certificate()
    }

    pub(super) fn is_current(&self, now: UnixTime) -> bool {
        let validity = self.0.tbs_certificate().validity();
        (seconds(validity.not_before)..=seconds(validity.not_after)).contains(&now.as_secs())
    }

    pub(super) fn is_signed_by(&self, issuer: &Self) -> bool {
        let signed = self.0.tbs_certificate();
        if signed.issuer() != issuer.signed().subject() {
            return false;
        }
        let (key, message) = (issuer.public_key(), signed.to_der().unwrap_or_default());
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
        let mut algorithms = default_provider().signature_verification_algorithms.all.iter();
        let signature = self.0.signature().raw_bytes();
        algorithms.any(|scheme| key.verify_signature(*scheme, &message, signature).is_ok())
    }
}

/// Returns a form of a name that ignores string types, case and extra spaces (RFC 5280 §7.1).
pub(super) fn comparable_name(name: &Name) -> String {
    Vec::from_iter(distinguished_name(name).to_lowercase().split_whitespace()).join(" ")
}

/// Writes a name as nginx does (RFC 2253), since applications compare the text.
fn distinguished_name(name: &Name) -> String {
    let reversed = |mut parts: Vec<String>, separator| {
        parts.reverse();
        parts.join(separator)
    };
    reversed(
        name.iter_rdn().map(|part| reversed(part.iter().map(attribute).collect(), "+")).collect(),
        ",",
    )
}

fn attribute(AttributeTypeAndValue { oid, value }: &AttributeTypeAndValue) -> String {
    let oid = oid.to_string();
    let Some(name) =
        ATTRIBUTES.split(' ').find_map(|entry| entry.strip_prefix(&oid)?.strip_prefix('='))
    else {
        return format!("{oid}=#{}", hex(&value.to_der().unwrap_or_default()).to_ascii_uppercase());
    };
    let bytes = value.value();
    let plain: String = if value.tag() == Tag::BmpString {
        String::from_utf16_lossy(
            &bytes.as_chunks().0.iter().map(|pair| u16::from_be_bytes(*pair)).collect::<Vec<_>>(),
        )
    } else if value.tag() == Tag::TeletexString {
        bytes.iter().map(|byte| char::from(*byte)).collect()
    } else {
        String::from_utf8_lossy(bytes).into()
    };
    let mut text = format!("{name}=");
    for (ix, byte) in plain.bytes().enumerate() {
        let is_at_edge =
            (ix == 0 && matches!(byte, b'#' | b' ')) || (ix + 1 == plain.len() && byte == b' ');
        match byte {
            _ if is_at_edge || b",+\"\\<>;".contains(&byte) => text.extend(['\\', byte.into()]),
            b' '..=b'~' => text.push(byte.into()),
            _ => text += &format!("\\{byte:02X}"),
        }
    }
    text
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string accepts all text");
        text
    })
}

pub(super) fn seconds(time: Time) -> u64 {
    time.to_unix_duration().as_secs()
}

/// The hosts that a certificate is for.
#[derive(Debug)]
pub(crate) struct Names(Vec<String>);

impl Names {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether one of them covers `host`, which is in lower case.
    pub(crate) fn cover(&self, host: &str) -> bool {
        let domain = host.find('.').map(|dot| &host[dot..]);
        self.0
            .iter()
            .any(|name| name == host || (domain.is_some() && name.strip_prefix('*') == domain))
    }
}

/// A certificate chain with its private key.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) names: Names,
    /// When the first certificate of the chain that is not a root expires.
    pub(crate) expires_at: Timestamp,
}

impl Identity {
    /// Parses a chain and its key in PEM format.
    pub(crate) fn parse(chain: &[u8], key: &[u8]) -> Result<Self, String> {
        let chain = certificates(chain).ok_or("tls.crt has no PEM certificate")?;
        // The parser's errors may quote the key.
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| "tls.key has no unencrypted PEM private key")?;
        let key = default_provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| "tls.key must be RSA of at least 2048 bits, ECDSA or Ed25519")?;
        let leaf = Certificate::parse(&chain[0])?;
        if key.public_key().is_some_and(|public| public != leaf.public_key()) {
            return Err("tls.key does not belong to the first certificate in tls.crt".into());
        }
        let end =
            |certificate: &Certificate| certificate.signed().validity().not_after.to_system_time();
        // Clients ignore a root, and report what they cannot parse themselves.
        let others = chain[1..].iter().flat_map(|der| Certificate::parse(der));
        let intermediates = others
            .filter(|certificate| certificate.signed().issuer() != certificate.signed().subject());
        let expires_at =
            intermediates.map(|certificate| end(&certificate)).fold(end(&leaf), Ord::min);
        let expires_at = Timestamp::try_from(expires_at).unwrap_or(Timestamp::MAX);
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, key)), names: leaf.names(), expires_at })
    }
}

pub(super) fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok().filter(|all| !all.is_empty())
}
