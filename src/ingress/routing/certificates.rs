//! X.509 certificates: those that the proxy presents, and the verification of its peers' ones.
//!
//! nginx accepts some certificates that the Web PKI does not: version 1, a host name only in the
//! common name, and a self-signed authority used as a server. Private deployments have many of them.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer,
    TrustAnchor, UnixTime,
};
use tokio_rustls::rustls::sign::CertifiedKey;
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity, VerifiedPath};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::crl::CertificateList;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::name::Name;
use x509_cert::time::Time;

/// A parsed certificate.
#[derive(Debug)]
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

    fn is_current(&self, now: UnixTime) -> bool {
        let validity = self.0.tbs_certificate().validity();
        (seconds(validity.not_before)..=seconds(validity.not_after)).contains(&now.as_secs())
    }

    fn is_signed_by(&self, issuer: &Self) -> bool {
        let signed = self.0.tbs_certificate();
        let (key, message) = (issuer.public_key(), signed.to_der().unwrap_or_default());
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
        let mut algorithms = default_provider().signature_verification_algorithms.all.iter();
        let signature = self.0.signature().raw_bytes();
        signed.issuer() == issuer.0.tbs_certificate().subject()
            && algorithms.any(|scheme| key.verify_signature(*scheme, &message, signature).is_ok())
    }
}

/// Writes a name as OpenSSL does, since applications compare the text.
fn distinguished_name(name: &Name) -> String {
    let mut text = format!(",{name}");
    for email in ["EMAILADDRESS", "EMAIL"] {
        text = text.replace(&format!(",{email}="), ",emailAddress=");
    }
    text.replace(",SERIALNUMBER=", ",serialNumber=").split_off(1)
}

fn seconds(time: Time) -> u64 {
    time.to_unix_duration().as_secs()
}

/// The hosts that a certificate is for.
#[derive(Debug)]
pub(crate) struct Names(Vec<String>);

impl Names {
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
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, key)), names: leaf.names() })
    }
}

fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok().filter(|all| !all.is_empty())
}

/// The certificate authorities that a peer's certificate must come from.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    authorities: Vec<Certificate>,
    /// The issuers and serial numbers of revoked certificates.
    revoked: Vec<(Name, Vec<u8>)>,
    /// When the first revocation list expires, in seconds since 1970.
    lists_expire_s: Option<u64>,
}

impl Trust {
    /// Parses authorities and their revocation lists, in PEM format.
    pub(crate) fn parse(authorities: &[u8], lists: Option<&[u8]>) -> Result<Self, String> {
        let mut trust = Self::default();
        for der in certificates(authorities).ok_or("ca.crt has no PEM certificate")? {
            trust.add(&der)?;
        }
        for der in lists.into_iter().flat_map(CertificateRevocationListDer::pem_slice_iter) {
            let list = der.ok().and_then(|der| CertificateList::<Raw>::from_der(&der).ok());
            // It comes from the same Secret as the authorities, so its signature adds nothing.
            let list = list.ok_or("ca.crl is not a version 2 revocation list")?.tbs_cert_list;
            let serials = list.revoked_certificates.iter().flatten();
            let serials = serials.map(|entry| entry.serial_number.as_bytes().to_vec());
            trust.revoked.extend(serials.map(|serial| (list.issuer.clone(), serial)));
            let expires_s = list.next_update.map_or(u64::MAX, seconds);
            trust.lists_expire_s = Some(expires_s.min(trust.lists_expire_s.unwrap_or(u64::MAX)));
        }
        if lists.is_some() && trust.lists_expire_s.is_none() {
            return Err("ca.crl has no PEM revocation list".into());
        }
        Ok(trust)
    }

    pub(crate) fn add(&mut self, der: &CertificateDer<'_>) -> Result<(), String> {
        let anchor = webpki::anchor_from_trusted_cert(der);
        let anchor = anchor.map_err(|error| format!("invalid authority: {error}"))?;
        self.authorities.push(Certificate::parse(der)?);
        self.anchors.push(anchor.to_owned());
        Ok(())
    }

    /// Verifies a chain that may use up to `depth` intermediate authorities.
    pub(crate) fn verify(
        &self,
        (leaf, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        usage: KeyUsage,
        depth: usize,
        now: UnixTime,
    ) -> Result<(), String> {
        let parsed = Certificate::parse(leaf)?;
        if self.lists_expire_s.is_some_and(|expiry| expiry < now.as_secs()) {
            return Err("the revocation list has expired".into());
        } else if self.is_revoked(&parsed) {
            return Err("certificate revoked".into());
        } else if !parsed.is_current(now) {
            return Err("certificate has expired or is not yet valid".into());
        }
        let check_path = |path: &VerifiedPath<'_>| {
            let is_revoked = |der: CertificateDer<'_>| {
                Certificate::parse(&der).map_or(true, |parsed| self.is_revoked(&parsed))
            };
            if path.intermediate_certificates().count() > depth {
                Err(webpki::Error::MaximumPathDepthExceeded)
            } else if path.intermediate_certificates().any(|found| is_revoked(found.der())) {
                Err(webpki::Error::CertRevoked)
            } else {
                Ok(())
            }
        };
        let algorithms = default_provider().signature_verification_algorithms.all;
        let verified = EndEntityCert::try_from(leaf).and_then(|leaf| {
            let (anchors, check_path) = (&self.anchors, Some(&check_path as &_));
            leaf.verify_for_usage(algorithms, anchors, intermediates, now, usage, None, check_path)
                .map(drop)
        });
        // Such a certificate has no constraints to check, or is itself one of the authorities.
        let is_plain = parsed.0.tbs_certificate().extensions().is_none_or(Vec::is_empty);
        let vouches = |(authority, anchor): (&Certificate, &TrustAnchor<'_>)| {
            authority.0 == parsed.0
                || (is_plain && anchor.name_constraints.is_none() && parsed.is_signed_by(authority))
        };
        match verified {
            Err(error) if !self.authorities.iter().zip(&self.anchors).any(vouches) => {
                Err(error.to_string())
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn is_revoked(&self, certificate: &Certificate) -> bool {
        let issuer = certificate.0.tbs_certificate().issuer();
        self.revoked.iter().any(|(name, serial)| serial == certificate.serial() && name == issuer)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// From `openssl req -x509`. Both have the same name.
    const AUTHORITY: &str = "-----BEGIN CERTIFICATE-----
MIIBbzCCARWgAwIBAgIUYEhCuHturGZXbvXMh3dOcr2Cc/swCgYIKoZIzj0EAwIw
DTELMAkGA1UEAwwCQ0EwHhcNMjYxMjI2MjAwOTEzWhcNMzYxMjIzMjAwOTEzWjAN
MQswCQYDVQQDDAJDQTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABNMWXdmDLu9J
D1flXOqMwC+Msa05J3AaE6gok+kb+T5VAf1ZLj+1CNCirYvjysvgwGVQv1VXPLlP
5e/J/hmxVkqjUzBRMB0GA1UdDgQWBBSYgpIfqbg/I2puGiF8Avkyg5howTAfBgNV
HSMEGDAWgBSYgpIfqbg/I2puGiF8Avkyg5howTAPBgNVHRMBAf8EBTADAQH/MAoG
CCqGSM49BAMCA0gAMEUCIQCXB11cvPm4Zj/Yg9t7+SFhqUeyw3k4KS79zA7YYLTB
XwIgFFafoLtblouez8V6rfQwOC212YxsMtP7lYANOadP3y0=
-----END CERTIFICATE-----";
    const IMPOSTOR: &str = "-----BEGIN CERTIFICATE-----
MIIBbzCCARWgAwIBAgIUMGCn+jggpc2h/qTKYTIGGnYfg+YwCgYIKoZIzj0EAwIw
DTELMAkGA1UEAwwCQ0EwHhcNMjYxMjI2MjAwOTE0WhcNMzYxMjIzMjAwOTE0WjAN
MQswCQYDVQQDDAJDQTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABOEu8W5nXlwY
6lh5zKy79sSSuLqM0Rmu4Q8jSlPQBo4pAJhjZcyUgSQqNS8iBmFDKJ56AbagLlZI
oSPitONdfxmjUzBRMB0GA1UdDgQWBBQiYzC8kFwVqFrKz4WzxgUMMkOyATAfBgNV
HSMEGDAWgBQiYzC8kFwVqFrKz4WzxgUMMkOyATAPBgNVHRMBAf8EBTADAQH/MAoG
CCqGSM49BAMCA0gAMEUCIBePxECBXrX0R5TqSCBAU2K/Aft5jZsI1X50/b/V+L3z
AiEAx3PMeVvw0JG4cNDH65PYGmK396jCUXZQ6PSQWhSWiKM=
-----END CERTIFICATE-----";

    /// From `openssl x509 -req` without extensions, so it has version 1. It is valid for a year.
    const CLIENT: &str = "-----BEGIN CERTIFICATE-----
MIIBOzCB4QIBAjAKBggqhkjOPQQDAjANMQswCQYDVQQDDAJDQTAeFw0yNjEyMjYy
MDA5MTRaFw0yNzEyMjYyMDA5MTRaMEYxFjAUBgNVBAoMDUV4YW1wbGUsIEluYy4x
DDAKBgNVBAMMA2FkYTEeMBwGCSqGSIb3DQEJARYPYWRhQGV4YW1wbGUuY29tMFkw
EwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE0d77XrXLYM05JbZmTW7Gy6QS+tl2rnEc
QcTmfd8qS50s/yZLBn712F+qy/25iqZn2BKcPmtHMImYIu7i4kI/wzAKBggqhkjO
PQQDAgNJADBGAiEA0xwsstFd9XdWL98Gnevq9y+zJkuxNeAccHFVQ1LQB3cCIQDW
QDqLmiRnsXL0CE/U9XhwMIdXlP+8rwOGMHpE17DJ1g==
-----END CERTIFICATE-----";
    const ISSUED_S: u64 = 1798315754;

    fn verify(authority: &str, leaf: &str, age_days: u64) -> Result<(), String> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(ISSUED_S + age_days * 86_400));
        let leaf = CertificateDer::from_pem_slice(leaf.as_bytes()).unwrap();
        Trust::parse(authority.as_bytes(), None)?.verify(
            (&leaf, &[]),
            KeyUsage::client_auth(),
            1,
            now,
        )
    }

    #[test]
    fn version_1_and_self_signed_certificates_verify_as_with_openssl() {
        assert_eq!(verify(AUTHORITY, CLIENT, 1), Ok(()));
        assert_eq!(verify(AUTHORITY, AUTHORITY, 1), Ok(()));
        assert!(verify(AUTHORITY, CLIENT, 366).is_err());
        assert!(verify(IMPOSTOR, CLIENT, 1).is_err() && verify(IMPOSTOR, AUTHORITY, 1).is_err());
    }

    #[test]
    fn names_are_written_as_by_openssl() {
        let client =
            Certificate::parse(&CertificateDer::from_pem_slice(CLIENT.as_bytes()).unwrap())
                .unwrap();
        assert_eq!(client.subject(), r"emailAddress=ada@example.com,CN=ada,O=Example\, Inc.");
        assert!(client.names().cover("ada") && !client.names().cover("x.ada"));
    }
}
