//! The verification of a peer's certificate.
//!
//! webpki builds the path. nginx also accepts some certificates that the Web PKI does not, such as
//! those of version 1 and those marked as an authority, and private deployments have many of them.
//! Such a certificate is accepted if one of the configured authorities has signed it directly.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_cert::certificate::Raw;
use x509_cert::crl::TbsCertList;
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::oid::db::rfc5280;
use x509_cert::der::{Decode as _, Encode as _, SliceReader, Tag};
use x509_cert::ext::pkix::{self, BasicConstraints, ExtendedKeyUsage};

use super::certificates::{Certificate, certificates, comparable_name, seconds};

/// Maximum length of a chain among the configured authorities.
const HEIGHT_MAX: usize = 8;

/// The key type that no available algorithm verifies (RFC 4055 §3.1).
const RSA_PSS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.10");

/// The extensions that may be critical in a certificate that webpki has not checked.
const UNDERSTOOD: [ObjectIdentifier; 5] = [
    rfc5280::ID_CE_BASIC_CONSTRAINTS,
    rfc5280::ID_CE_CERTIFICATE_POLICIES,
    rfc5280::ID_CE_EXT_KEY_USAGE,
    rfc5280::ID_CE_KEY_USAGE,
    rfc5280::ID_CE_SUBJECT_ALT_NAME,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    Client,
    Server,
}

/// Why a certificate is not accepted, in the words of OpenSSL, which backends may compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Invalid {
    #[error("unable to verify the first certificate")]
    UnknownIssuer,
    #[error("certificate has expired or is not yet valid")]
    Expired,
    #[error("certificate revoked")]
    Revoked,
    #[error("unable to get certificate CRL")]
    NoList,
    #[error("CRL has expired")]
    ListExpired,
    #[error("certificate chain too long")]
    TooDeep,
    #[error("unsupported certificate purpose")]
    Purpose,
    #[error("invalid certificate")]
    Malformed,
}

/// The certificate authorities that a peer's certificate must come from.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    /// One for each authority.
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    authorities: Vec<Authority>,
    /// The configured certificates that may not sign others. Each is trusted as itself.
    pinned: Vec<Certificate>,
    /// The serial numbers in the revocation lists, by the [`comparable_name`] of their issuer.
    revoked: HashMap<String, HashSet<Vec<u8>>>,
    /// When the first revocation list expires, in seconds since 1970.
    lists_expire_s: Option<u64>,
}

#[derive(Debug)]
struct Authority {
    certificate: Certificate,
    /// The indexes of the other authorities that have signed it.
    issuers: Vec<usize>,
}

impl Trust {
    /// Parses authorities and their revocation lists, in PEM format.
    pub(crate) fn parse(authorities: &[u8], lists: Option<&[u8]>) -> Result<Self, String> {
        let mut trust = Self::default();
        for der in certificates(authorities).ok_or("ca.crt has no PEM certificate")? {
            trust.add(&der)?;
        }
        let has_pss_key = |authority: &Authority| {
            authority.certificate.signed().subject_public_key_info().algorithm.oid == RSA_PSS
        };
        if trust.pinned.is_empty() && trust.authorities.iter().all(has_pss_key) {
            return Err("its authority has an RSA-PSS key: use an RSA, ECDSA or Ed25519 key".into());
        }

        for ix in 0..trust.authorities.len() {
            let (all, own) = (&trust.authorities, &trust.authorities[ix].certificate);
            let is_root = own.signed().issuer() == own.signed().subject();
            let issuers = (0..all.len())
                .filter(|other| !is_root && own.is_signed_by(&all[*other].certificate));
            trust.authorities[ix].issuers = issuers.collect();
        }
        for der in lists.into_iter().flat_map(CertificateRevocationListDer::pem_slice_iter) {
            let list =
                der.ok().and_then(|der| revocation_list(&der).ok()).ok_or("ca.crl is invalid")?;
            let serials = list.revoked_certificates.iter().flatten();
            let revoked = trust.revoked.entry(comparable_name(&list.issuer)).or_default();
            revoked.extend(serials.map(|entry| entry.serial_number.as_bytes().to_vec()));
            let expires_s = list.next_update.map_or(u64::MAX, seconds);
            trust.lists_expire_s = Some(expires_s.min(trust.lists_expire_s.unwrap_or(u64::MAX)));
        }
        if lists.is_some() && trust.lists_expire_s.is_none() {
            return Err("ca.crl has no PEM revocation list".into());
        }
        Ok(trust)
    }

    pub(crate) fn add(&mut self, der: &CertificateDer<'_>) -> Result<(), String> {
        let certificate = Certificate::parse(der)?;
        let signed = certificate.signed();
        let may_sign = match signed.get_extension::<BasicConstraints>() {
            Ok(Some((_, constraints))) => constraints.ca,
            Ok(None) => signed.issuer() == signed.subject(),
            Err(_) => false,
        };
        if may_sign {
            let anchor = webpki::anchor_from_trusted_cert(der);
            self.anchors
                .push(anchor.map_err(|error| format!("invalid authority: {error}"))?.to_owned());
            self.authorities.push(Authority { certificate, issuers: Vec::new() });
        } else {
            self.pinned.push(certificate);
        }
        Ok(())
    }

    /// Verifies a chain that may use up to `depth` intermediate authorities.
    pub(crate) fn verify(
        &self,
        (leaf, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        usage: Usage,
        depth: usize,
        now: UnixTime,
    ) -> Result<(), Invalid> {
        let parsed = Certificate::parse(leaf).map_err(|_| Invalid::Malformed)?;
        if self.lists_expire_s.is_some_and(|expiry| expiry < now.as_secs()) {
            return Err(Invalid::ListExpired);
        } else if !parsed.is_current(now) {
            return Err(Invalid::Expired);
        } else if !allows(&parsed, usage, Role::Leaf) {
            return Err(Invalid::Purpose);
        }
        // webpki takes only its own errors, so the reason for rejecting a path is kept aside.
        let rejection = Cell::new(Invalid::UnknownIssuer);
        let accepts = |checked: Result<(), Invalid>| {
            checked.map_err(|invalid| rejection.set(invalid)).is_ok()
        };
        let check_path = |path: &VerifiedPath<'_>| {
            let is_accepted = accepts(self.check_path(path, usage, depth, now));
            if is_accepted { Ok(()) } else { Err(webpki::Error::UnknownIssuer) }
        };
        let algorithms = default_provider().signature_verification_algorithms.all;
        let purpose =
            if usage == Usage::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        let has_path = EndEntityCert::try_from(leaf).is_ok_and(|leaf| {
            let (anchors, check) = (&self.anchors, Some(&check_path as &_));
            leaf.verify_for_usage(algorithms, anchors, intermediates, now, purpose, None, check)
                .is_ok()
        });
        let vouches = |(ix, Authority { certificate, .. }): (usize, &Authority)| {
            let has_signed =
                self.anchors[ix].name_constraints.is_none() && parsed.is_signed_by(certificate);
            (has_signed || *certificate == parsed)
                && accepts(self.check_authority(ix, usage, depth, now))
        };
        let is_direct =
            || self.pinned.contains(&parsed) || self.authorities.iter().enumerate().any(vouches);
        if has_path || (is_understood(&parsed) && is_direct()) {
            self.check_revocation(&parsed, usage)
        } else {
            Err(rejection.get())
        }
    }

    /// Returns when all certificates become invalid, in seconds since 1970, and what expires then.
    pub(crate) fn expiry(&self) -> Option<(u64, &'static str)> {
        let all =
            self.authorities.iter().map(|authority| &authority.certificate).chain(&self.pinned);
        let last = all.map(|certificate| seconds(certificate.signed().validity().not_after)).max();
        let list = self.lists_expire_s.map(|at| (at, "the revocation list"));
        last.map(|at| (at, "the certificate authority")).into_iter().chain(list).min()
    }

    /// Checks what webpki does not, for the authorities of a path.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        usage: Usage,
        depth: usize,
        now: UnixTime,
    ) -> Result<(), Invalid> {
        let room = depth.checked_sub(path.intermediate_certificates().count());
        let room = room.ok_or(Invalid::TooDeep)?;
        for found in path.intermediate_certificates() {
            let parsed = Certificate::parse(&found.der()).map_err(|_| Invalid::Malformed)?;
            if !allows(&parsed, usage, Role::Authority) {
                return Err(Invalid::Purpose);
            }
            self.check_revocation(&parsed, usage)?;
        }
        let same = (0..self.anchors.len()).filter(|ix| self.anchors[*ix] == *path.anchor());
        any_passes(same.map(|ix| self.check_authority(ix, usage, room, now)))
    }

    /// Checks an authority and those above it, of which at most `room` may be below the top.
    fn check_authority(
        &self,
        ix: usize,
        usage: Usage,
        room: usize,
        now: UnixTime,
    ) -> Result<(), Invalid> {
        let Authority { certificate, issuers } = &self.authorities[ix];
        if !certificate.is_current(now) {
            return Err(Invalid::Expired);
        } else if !allows(certificate, usage, Role::Authority) {
            return Err(Invalid::Purpose);
        }
        match self.check_revocation(certificate, usage) {
            // Nothing is known about the issuer of the topmost authority.
            Ok(()) | Err(Invalid::NoList) if issuers.is_empty() => return Ok(()),
            checked => checked?,
        }
        let room = room.min(HEIGHT_MAX).checked_sub(1).ok_or(Invalid::TooDeep)?;
        any_passes(issuers.iter().map(|issuer| self.check_authority(*issuer, usage, room, now)))
    }

    /// As in nginx, revocation lists must cover every issuer of a client's chain. Otherwise a list
    /// that names its issuer wrongly would revoke nothing.
    fn check_revocation(&self, certificate: &Certificate, usage: Usage) -> Result<(), Invalid> {
        if self.revoked.is_empty() {
            return Ok(());
        }
        match self.revoked.get(&comparable_name(certificate.signed().issuer())) {
            Some(serials) if serials.contains(certificate.serial()) => Err(Invalid::Revoked),
            None if usage == Usage::Client => Err(Invalid::NoList),
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the first success, or else the last failure.
fn any_passes(results: impl Iterator<Item = Result<(), Invalid>>) -> Result<(), Invalid> {
    let mut last = Err(Invalid::UnknownIssuer);
    for result in results {
        last = result;
        if last.is_ok() {
            break;
        }
    }
    last
}

#[derive(Debug, Clone, Copy)]
enum Role {
    Leaf,
    Authority,
}

/// Whether a certificate's key usage and extended key usage allow this use, as OpenSSL judges it.
fn allows(certificate: &Certificate, usage: Usage, role: Role) -> bool {
    let purpose = if usage == Usage::Client {
        rfc5280::ID_KP_CLIENT_AUTH
    } else {
        rfc5280::ID_KP_SERVER_AUTH
    };
    let has_operation = |key: pkix::KeyUsage| match role {
        Role::Authority => key.key_cert_sign(),
        Role::Leaf => {
            key.digital_signature()
                || key.key_agreement()
                || (usage == Usage::Server && key.key_encipherment())
        }
    };
    let signed = certificate.signed();
    let purposes = signed.get_extension::<ExtendedKeyUsage>();
    let operations = signed.get_extension::<pkix::KeyUsage>();
    purposes.is_ok_and(|found| found.is_none_or(|(_, purposes)| purposes.0.contains(&purpose)))
        && operations.is_ok_and(|found| found.is_none_or(|(_, key)| has_operation(key)))
}

/// Whether a certificate has no critical extension that only webpki could check.
fn is_understood(certificate: &Certificate) -> bool {
    let mut extensions = certificate.signed().extensions().into_iter().flatten();
    extensions.all(|extension| !extension.critical || UNDERSTOOD.contains(&extension.extn_id))
}

/// Parses a revocation list. It comes with the authorities, so its signature adds nothing.
fn revocation_list(der: &[u8]) -> x509_cert::der::Result<TbsCertList<Raw>> {
    const VERSION_2: &[u8] = &[2, 1, 1];
    let signed = AnyRef::decode(&mut SliceReader::new(AnyRef::from_der(der)?.value())?)?.value();
    // Version 1 leaves the number out, and the parser needs one.
    let fields = [VERSION_2, signed.strip_prefix(VERSION_2).unwrap_or(signed)].concat();
    TbsCertList::from_der(&AnyRef::new(Tag::Sequence, &fields)?.to_der()?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;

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

    /// From `openssl ca -gencrl` without a CRL number, so it has version 1. It revokes the client.
    const LIST: &str = "-----BEGIN X509 CRL-----
MIGmME8wCgYIKoZIzj0EAwIwDTELMAkGA1UEAwwCQ0EXDTI2MTIyNjIwMzUwNFoX
DTM2MTIyMzIwMzUwNFowFDASAgECFw0yNjEyMjYyMDM1MDRaMAoGCCqGSM49BAMC
A0cAMEQCIFLn0HMBT+HNf/bYN+7w5OEr/aonuC0MIaLqxluckzksAiBgmTFUPlIY
zMGVWFvxnRclcrMgoAlbVt1XC7tMRpJF4g==
-----END X509 CRL-----";

    fn verify(authority: &str, leaf: &str, age_days: u64) -> Result<(), Invalid> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(ISSUED_S + age_days * 86_400));
        let leaf = CertificateDer::from_pem_slice(leaf.as_bytes()).unwrap();
        Trust::parse(authority.as_bytes(), None).unwrap().verify(
            (&leaf, &[]),
            Usage::Client,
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
    fn version_1_list_revokes() {
        let trust = Trust::parse(AUTHORITY.as_bytes(), Some(LIST.as_bytes())).unwrap();
        let client = CertificateDer::from_pem_slice(CLIENT.as_bytes()).unwrap();
        let check = |trust: &Trust| {
            trust.check_revocation(&Certificate::parse(&client).unwrap(), Usage::Client)
        };
        assert_eq!(check(&trust), Err(Invalid::Revoked));

        // RFC 5280, section 7.1: the string type and the case of a name do not count.
        let with_issuer = |name: &[u8; 4]| {
            let mut der =
                CertificateRevocationListDer::from_pem_slice(LIST.as_bytes()).unwrap().to_vec();
            let at = der.windows(4).position(|bytes| bytes == b"\x0c\x02CA").unwrap();
            der[at..at + 4].copy_from_slice(name);
            let text = BASE64_STANDARD.encode(der);
            let list = format!("-----BEGIN X509 CRL-----\n{text}\n-----END X509 CRL-----");
            Trust::parse(AUTHORITY.as_bytes(), Some(list.as_bytes())).unwrap()
        };
        assert_eq!(check(&with_issuer(b"\x13\x02ca")), Err(Invalid::Revoked));
        assert_eq!(check(&with_issuer(b"\x0c\x02CB")), Err(Invalid::NoList));
    }

    #[test]
    fn trust_expires_with_its_last_authority_or_its_first_list() {
        let expiry = |list: Option<&str>| {
            let trust = Trust::parse(AUTHORITY.as_bytes(), list.map(str::as_bytes)).unwrap();
            trust.expiry().unwrap()
        };
        // 2036-12-23T20:09:13Z, which is before the list's next update.
        let of_authority = (2_113_675_753, "the certificate authority");
        assert_eq!([expiry(None), expiry(Some(LIST))], [of_authority; 2]);
        let trust = Trust { lists_expire_s: Some(7), ..Trust::default() };
        assert_eq!(trust.expiry(), Some((7, "the revocation list")));
    }

    /// Builds a root, an intermediate and a client, after `change` has seen their parameters. Both
    /// authorities are configured.
    fn verify_chain(
        change: impl FnOnce(&mut [rcgen::CertificateParams; 3], &mut Vec<u8>),
        depth: usize,
    ) -> bool {
        let mut all = ["root", "intermediate", "client"].map(|name| {
            let mut parameters = rcgen::CertificateParams::default();
            parameters.distinguished_name.push(rcgen::DnType::CommonName, name);
            parameters.serial_number = Some(vec![name.as_bytes()[0]].into());
            parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            parameters
        });
        all[2].is_ca = rcgen::IsCa::ExplicitNoCa;
        let mut revoked = Vec::new();
        change(&mut all, &mut revoked);
        let ([root, middle, client], key) = (all, || rcgen::KeyPair::generate().unwrap());
        let root = rcgen::CertifiedIssuer::self_signed(root, key()).unwrap();
        let middle = rcgen::CertifiedIssuer::signed_by(middle, key(), &root).unwrap();
        let client = client.signed_by(&key(), &middle).unwrap();
        let mut trust = Trust::parse((middle.pem() + &root.pem()).as_bytes(), None).unwrap();
        for issuer in [root.der(), middle.der()] {
            let name = comparable_name(Certificate::parse(issuer).unwrap().signed().subject());
            trust.revoked.insert(name, [revoked.clone()].into());
        }
        let now = UnixTime::since_unix_epoch(Duration::from_secs(ISSUED_S));
        trust.verify((client.der(), &[]), Usage::Client, depth, now).is_ok()
    }

    #[test]
    fn configured_authorities_are_checked_too() {
        let past = rcgen::date_time_ymd(2001, 1, 1);
        assert!(verify_chain(|_, _| {}, 1));
        assert!(
            verify_chain(|all, _| all[2].is_ca = all[1].is_ca, 1),
            "a client marked as an authority"
        );
        assert!(!verify_chain(|_, _| {}, 0), "the intermediate counts");
        assert!(!verify_chain(|_, revoked| revoked.push(b'i'), 1));
        assert!(!verify_chain(|all, _| all[0].not_after = past, 1));
        assert!(!verify_chain(|all, _| all[1].not_after = past, 1));
        assert!(!verify_chain(|all, _| all[1].is_ca = rcgen::IsCa::ExplicitNoCa, 1));
        for ix in [1, 2] {
            let purpose = rcgen::ExtendedKeyUsagePurpose::ServerAuth;
            assert!(!verify_chain(|all, _| all[ix].extended_key_usages.push(purpose), 1));
            let operation = rcgen::KeyUsagePurpose::KeyEncipherment;
            assert!(!verify_chain(|all, _| all[ix].key_usages.push(operation), 1));
        }
    }

    #[test]
    fn names_are_written_as_by_openssl() {
        let client =
            Certificate::parse(&CertificateDer::from_pem_slice(CLIENT.as_bytes()).unwrap())
                .unwrap();
        assert_eq!(client.subject(), r"emailAddress=ada@example.com,CN=ada,O=Example\, Inc.");
        assert!(client.names().cover("ada") && !client.names().cover("x.ada"));

        let mut parameters = rcgen::CertificateParams::default();
        parameters.distinguished_name.push(rcgen::DnType::LocalityName, "M\u{fc}nchen");
        parameters.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 97]), "PSD-1");
        let own = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        assert!(
            Certificate::parse(own.der())
                .unwrap()
                .subject()
                .starts_with(r"organizationIdentifier=PSD-1,L=M\C3\BCnchen,")
        );
    }

    #[test]
    fn an_authority_that_can_verify_nothing_is_refused() {
        /// From `openssl req -x509 -newkey rsa-pss`.
        const PSS: &str = "-----BEGIN CERTIFICATE-----
MIIDYzCCAhagAwIBAgIUIsQNaA7s63o1NXMQpka3MeFDzZwwQgYJKoZIhvcNAQEK
MDWgDzANBglghkgBZQMEAgEFAKEcMBoGCSqGSIb3DQEBCDANBglghkgBZQMEAgEF
AKIEAgIA3jANMQswCQYDVQQDDAJDQTAeFw0yNzAxMDQwODI1NDZaFw0zNzAxMDEw
ODI1NDZaMA0xCzAJBgNVBAMMAkNBMIIBIDALBgkqhkiG9w0BAQoDggEPADCCAQoC
ggEBALiGb/s3050ffoaqfbpcbOGDk7ouLn0aFty5+a/q9KY0RyweINwv2Iyc6fci
iZ9UXeD9syXwXcsNVuIvDylxa2mEvuJ/3aTF4g36Zt97lqEDuMj3o+s+xAMfgny3
rjf9i100TaaZAZ3ozX+x5PVQH7sH0S53QTNAYI/+zJqCeIpqtuBkcZRUUG2XmWHY
gAeQg6PdKupsdL+y6Umgr3crA+OksPCTy7BgX8SwXR10jxlgHAPzNKbBFngoLcTj
5uF0kkF2ELIRI8aQ8q1K2D8WASIDRf9vsTS8Gx6W1QqlALypM0zrl0yz3z6L30Ff
UHRo0s+uNUZer83aOWzo2VG+RjsCAwEAAaNTMFEwHQYDVR0OBBYEFKooM/mIq8GU
QJUaNuJh0PStq+VyMB8GA1UdIwQYMBaAFKooM/mIq8GUQJUaNuJh0PStq+VyMA8G
A1UdEwEB/wQFMAMBAf8wQgYJKoZIhvcNAQEKMDWgDzANBglghkgBZQMEAgEFAKEc
MBoGCSqGSIb3DQEBCDANBglghkgBZQMEAgEFAKIEAgIA3gOCAQEAYkgMxeO1zK6H
/OutB3pt76giPD4I5zZPbRLoTkI1dL/c2NFTZUBVW44vkVdZ6Dp7+In/WHF33wBa
Qtn24laUtXo9jqVb8NpFSl7EOhC/HhHSBC36F9UhUEYXw718/gl0l8ffwgU+uFso
1hTpeN5DkdusR+iCQc1pwhDnIRcSmC51r4qTqSOCzOxeVDZuGaAaK1eCZGek0rpE
ZVnpGXkcr6jTGiN2az4MOkJvgg9jFJg3sfnXucvcWHlKpgzRyiXkzXUF9o0HPpbG
3Sy0JpCthFh46RrTdDJ0l4U5bN+Wa/6tJ9JWNqcPA7KW2L8PnE2QDW+JRMb4NA5D
ImSt0lxGWQ==
-----END CERTIFICATE-----";

        assert!(Trust::parse(PSS.as_bytes(), None).unwrap_err().contains("RSA-PSS"));
        assert!(Trust::parse(format!("{PSS}\n{AUTHORITY}").as_bytes(), None).is_ok());
    }
}
