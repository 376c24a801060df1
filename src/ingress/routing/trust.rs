//! The verification of a peer's certificate.
//!
//! webpki builds the path. nginx also accepts some certificates that the Web PKI does not, such as
//! those of version 1 and those marked as an authority, and private deployments have many of them.
//! Such a certificate is accepted if one of the configured authorities has signed it directly.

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
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage};
use x509_cert::name::Name;

use super::certificates::{Certificate, certificates, seconds};

/// Maximum length of a chain among the configured authorities.
const HEIGHT_MAX: usize = 8;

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

/// The certificate authorities that a peer's certificate must come from.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    /// One for each authority.
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    authorities: Vec<Authority>,
    /// The configured certificates that may not sign others. Each is trusted as itself.
    pinned: Vec<Certificate>,
    /// The issuers and serial numbers of revoked certificates.
    revoked: Vec<(Name, Vec<u8>)>,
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
            trust.revoked.extend(
                serials.map(|entry| (list.issuer.clone(), entry.serial_number.as_bytes().to_vec())),
            );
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
            let room = depth.checked_sub(path.intermediate_certificates().count());
            let room = room.ok_or(webpki::Error::MaximumPathDepthExceeded)?;
            let mut same = (0..self.anchors.len()).filter(|ix| self.anchors[*ix] == *path.anchor());
            if path.intermediate_certificates().any(|found| is_revoked(found.der())) {
                Err(webpki::Error::CertRevoked)
            } else if same.any(|ix| self.leads_to_root(ix, room, now)) {
                Ok(())
            } else {
                Err(webpki::Error::UnknownIssuer)
            }
        };
        let algorithms = default_provider().signature_verification_algorithms.all;
        let purpose =
            if usage == Usage::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        let verified = EndEntityCert::try_from(leaf).and_then(|leaf| {
            let (anchors, check_path) = (&self.anchors, Some(&check_path as &_));
            leaf.verify_for_usage(
                algorithms,
                anchors,
                intermediates,
                now,
                purpose,
                None,
                check_path,
            )
            .map(drop)
        });
        let vouches = |(ix, Authority { certificate, .. }): (usize, &Authority)| {
            let has_signed =
                self.anchors[ix].name_constraints.is_none() && parsed.is_signed_by(certificate);
            (has_signed || *certificate == parsed) && self.leads_to_root(ix, depth, now)
        };
        let is_direct =
            || self.pinned.contains(&parsed) || self.authorities.iter().enumerate().any(vouches);
        verified.or_else(|error| {
            if allows(&parsed, usage) && is_direct() { Ok(()) } else { Err(error.to_string()) }
        })
    }

    /// Whether an authority and those above it are valid, with at most `room` of them below the top.
    fn leads_to_root(&self, ix: usize, room: usize, now: UnixTime) -> bool {
        let Authority { certificate, issuers } = &self.authorities[ix];
        let continues =
            |issuer: &usize| room > 0 && self.leads_to_root(*issuer, room.min(HEIGHT_MAX) - 1, now);
        certificate.is_current(now)
            && !self.is_revoked(certificate)
            && (issuers.is_empty() || issuers.iter().any(continues))
    }

    fn is_revoked(&self, certificate: &Certificate) -> bool {
        let issuer = certificate.signed().issuer();
        self.revoked.iter().any(|(name, serial)| serial == certificate.serial() && name == issuer)
    }
}

/// Whether a certificate's own extensions allow this use.
fn allows(certificate: &Certificate, usage: Usage) -> bool {
    let purpose = if usage == Usage::Client {
        rfc5280::ID_KP_CLIENT_AUTH
    } else {
        rfc5280::ID_KP_SERVER_AUTH
    };
    let purposes = certificate.signed().get_extension::<ExtendedKeyUsage>();
    let mut extensions = certificate.signed().extensions().into_iter().flatten();
    purposes
        .is_ok_and(|purposes| purposes.is_none_or(|(_, purposes)| purposes.0.contains(&purpose)))
        && extensions
            .all(|extension| !extension.critical || UNDERSTOOD.contains(&extension.extn_id))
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

    fn verify(authority: &str, leaf: &str, age_days: u64) -> Result<(), String> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(ISSUED_S + age_days * 86_400));
        let leaf = CertificateDer::from_pem_slice(leaf.as_bytes()).unwrap();
        Trust::parse(authority.as_bytes(), None)?.verify((&leaf, &[]), Usage::Client, 1, now)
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
        assert!(trust.is_revoked(&Certificate::parse(&client).unwrap()));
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
        trust
            .revoked
            .push((Certificate::parse(root.der()).unwrap().signed().subject().clone(), revoked));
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
        assert!(!verify_chain(
            |all, _| all[2].extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::ServerAuth),
            1
        ));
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
}
