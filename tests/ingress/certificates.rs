//! Certificates, Secrets, and TLS configurations that record the peer instead of verifying it.

use std::sync::{Arc, LazyLock};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, date_time_ymd,
};
use serde_json::{Value, json};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    ALL_VERSIONS, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error,
    ServerConfig, SignatureScheme, SupportedProtocolVersion, version,
};

use crate::table::Map;

pub(crate) static CERTIFICATES: LazyLock<Certificates> = LazyLock::new(Certificates::new);
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(default_provider()));
static TLS12_ONLY: [&SupportedProtocolVersion; 1] = [&version::TLS12];

const REVOKED_SERIAL: u64 = 7;

/// Every user's password is `sesame`.
const USERS: [(&str, &str); 4] = [
    ("apr1", "$apr1$fSWDf6MK$m60ln48OA/By06onHZwxv."),
    ("md5", "$1$OpkQTRk.$KHFn24lA7hk3IZhEnqzfN/"),
    ("sha", "{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw="),
    ("bcrypt", "$2y$04$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW"),
];

type Authority = CertifiedIssuer<'static, KeyPair>;

pub(crate) struct Certificates {
    root: Authority,
    /// The root signs the first, which signs the second.
    intermediates: [Authority; 2],
    other_root: Authority,
}

/// A certificate chain and its key, in PEM format.
struct Identity {
    chain: String,
    key: String,
}

impl Certificates {
    fn new() -> Self {
        let root = authority("root", None);
        let first = authority("first", Some(&root));
        let second = authority("second", Some(&first));
        Self { root, intermediates: [first, second], other_root: authority("other", None) }
    }

    /// Returns the data of a Secret that rows can name. `site` covers `host` and its subdomains.
    pub(crate) fn secret(&self, name: &str, host: &str) -> Option<Value> {
        let root = self.root.pem();
        let with_root =
            |Identity { chain, key }| json!({"tls.crt": chain, "tls.key": key, "ca.crt": root});
        Some(match name {
            "site" | "expired" => with_root(self.identity(name, &[host, &format!("*.{host}")])),
            "proxy" | "version-1" => with_root(self.identity(name, &[])),
            "ca" => json!({"ca.crt": root}),
            "ca-with-crl" => json!({"ca.crt": root, "ca.crl": self.revocation_list()}),
            "other-ca" => json!({"ca.crt": self.other_root.pem()}),
            "both-cas" => json!({"ca.crt": self.other_root.pem() + &root}),
            "garbage" => json!({"ca.crt": "garbage", "tls.crt": "garbage", "tls.key": "garbage"}),
            "users" => {
                json!({"auth": USERS.map(|(user, hash)| format!("{user}:{hash}\n")).concat()})
            }
            "user-map" => USERS.into_iter().collect(),
            _ => return None,
        })
    }

    /// Issues a certificate with this common name. The root signs it, except for the names below.
    fn identity(&self, name: &str, hosts: &[&str]) -> Identity {
        let mut params = params(name, hosts);
        let [first, second] = &self.intermediates;
        let (mut issuer, mut intermediates) = (&self.root, String::new());
        match name {
            // Written by `openssl x509 -req -days 36500` of OpenSSL 3.0, for `*.old.test`.
            "version-1" => {
                let chain = include_str!("fixtures/version-1.crt").to_owned();
                return Identity { chain, key: include_str!("fixtures/version-1.key").to_owned() };
            }
            "stranger" => issuer = &self.other_root,
            "depth-1" => (issuer, intermediates) = (first, first.pem()),
            "depth-2" => (issuer, intermediates) = (second, second.pem() + &first.pem()),
            "with-uri" => params
                .subject_alt_names
                .push(rcgen::SanType::URI("spiffe://test/a".try_into().unwrap())),
            "revoked" => params.serial_number = Some(REVOKED_SERIAL.into()),
            "expired" => params.not_after = date_time_ymd(2001, 1, 1),
            _ => {}
        }
        let key = KeyPair::generate().unwrap();
        let chain = params.signed_by(&key, issuer).unwrap().pem() + &intermediates;
        Identity { chain, key: key.serialize_pem() }
    }

    fn revocation_list(&self) -> String {
        let revoked = RevokedCertParams {
            serial_number: REVOKED_SERIAL.into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2120, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.root).unwrap().pem().unwrap()
    }

    /// Returns a backend's configuration, with a certificate for `backend.test` and `auth.test`.
    pub(crate) fn server(&self, identity: &str, tls12: bool) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(if tls12 { &TLS12_ONLY } else { ALL_VERSIONS })
            .unwrap()
            .with_client_cert_verifier(Arc::new(AnyPeer))
            .with_cert_resolver(self.identity(identity, &["backend.test", "auth.test"]).resolver());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Arc::new(config)
    }

    pub(crate) fn client(&self, identity: Option<&str>, tls12: bool) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(if tls12 { &TLS12_ONLY } else { ALL_VERSIONS })
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyPeer));
        match identity {
            Some(name) => builder.with_client_cert_resolver(self.identity(name, &[]).resolver()),
            None => builder.with_no_client_auth(),
        }
    }
}

impl Identity {
    fn resolver(&self) -> Arc<SingleCertAndKey> {
        let chain = CertificateDer::pem_slice_iter(self.chain.as_bytes()).map(Result::unwrap);
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap();
        let key = PROVIDER.key_provider.load_private_key(key).unwrap();
        Arc::new(CertifiedKey::new(chain.collect(), key).into())
    }
}

fn authority(name: &str, parent: Option<&Authority>) -> Authority {
    let (mut params, key) = (params(name, &[]), KeyPair::generate().unwrap());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    match parent {
        Some(parent) => CertifiedIssuer::signed_by(params, key, parent).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Tests");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Returns the message properties `tls` and `peer` of a connection.
pub(crate) fn properties(state: &CommonState) -> Map {
    let version = format!("{:?}", state.protocol_version().unwrap()).replace('_', ".");
    let peer = state.peer_certificates().and_then(|chain| common_name(chain.first()?));
    let cipher = format!("{:?}", state.negotiated_cipher_suite().unwrap().suite());
    peer.map(|name| ("peer".to_owned(), name))
        .into_iter()
        .chain([("tls".to_owned(), version), ("cipher".to_owned(), cipher)])
        .collect()
}

/// The issuer precedes the subject, and a tag and a length follow the OID (RFC 5280, section 4.1).
fn common_name(der: &[u8]) -> Option<String> {
    const OID: [u8; 5] = [6, 3, 0x55, 4, 3];
    let at = (0..der.len()).filter(|at| der[*at..].starts_with(&OID)).nth(1)? + OID.len();
    String::from_utf8(der[at + 2..][..der[at + 1].into()].to_vec()).ok()
}

#[derive(Debug)]
struct AnyPeer;

/// The methods that the two verifier traits have in common.
macro_rules! accept_signatures {
    () => {
        accept_signatures!(verify_tls12_signature);
        accept_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
        }
    };
}

impl ServerCertVerifier for AnyPeer {
    accept_signatures!();

    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for AnyPeer {
    accept_signatures!();

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }
}
