//! The rustls configurations toward clients and backends.

use std::sync::{Arc, LazyLock};

use anyhow::{Context as _, Result};
use objects::cluster::gateway::AlternativeName;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{Resumption, WantsClientCert};
use tokio_rustls::rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{
    ClientHello, NoServerSessionStorage, ProducesTickets, ResolvesServerCert,
};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, ServerConfig, SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion,
    version,
};
use webpki::RawPublicKeyEntity;

use super::key::Key;
use crate::live::Live;
use crate::routing::access::Demand;
use crate::routing::certificates::{Certificate, Identity};
use crate::routing::listener::ListenerSettings;
use crate::routing::route::Server;
use crate::routing::tls::{BackendTls, Handshake, Verification, Versions};
use crate::routing::trust::{Trust, Usage};

/// The system's certificate authorities, loaded on first use.
static SYSTEM: LazyLock<Trust> = LazyLock::new(|| {
    let (found, mut trust) = (rustls_native_certs::load_native_certs(), Trust::default());
    if found.certs.iter().filter(|der| trust.add(der).is_ok()).count() == 0 {
        tracing::warn!(errors = ?found.errors, "no certificate authority found; set SSL_CERT_FILE");
    }
    trust
});

/// The usual configurations. Others are built for each connection, which costs little beside its
/// handshake.
pub(super) struct Configs {
    certificates: Arc<Certificates>,
    /// Shared by all configurations, so that a session resumes on any of them.
    tickets: Arc<dyn ProducesTickets>,
    server: Arc<ServerConfig>,
    /// For HTTP/1 and for HTTP/2.
    unverified: [Arc<ClientConfig>; 2],
}

impl Configs {
    pub(super) fn new(live: Arc<Live>) -> Result<Self> {
        // As in ingress-nginx, a host without a certificate gets a self-signed one.
        let own = rcgen::generate_simple_self_signed(["ingress.invalid".to_owned()])
            .context("cannot create a certificate")?;
        let fallback =
            Identity::parse(own.cert.pem().as_bytes(), own.signing_key.serialize_pem().as_bytes());
        let fallback = fallback.map_err(anyhow::Error::msg)?.key;
        let (certificates, tickets) = (Arc::new(Certificates { live, fallback }), Ticketer::new()?);
        let server =
            server_config(&Handshake::default(), None, (certificates.clone(), &tickets))?.into();
        let unverified =
            |is_http2| client_config(&BackendTls::default(), true, is_http2).map(Arc::new);
        Ok(Self {
            certificates,
            tickets,
            server,
            unverified: [unverified(false)?, unverified(true)?],
        })
    }

    pub(super) fn server_config(
        &self,
        server: Option<&Server>,
    ) -> Result<Arc<ServerConfig>, Error> {
        let Some(Server { class, settings, .. }) = server else {
            return Ok(Arc::clone(&self.server));
        };
        let handshake =
            settings.as_ref().and_then(|own| own.handshake.as_ref()).unwrap_or(&class.handshake);
        let client_auth = settings.as_ref().and_then(|own| own.client_auth.as_ref());
        let client_auth = client_auth.filter(|(auth, _)| auth.demand != Demand::Off);
        let trust = client_auth.and_then(|(_, trust)| trust.as_ref().ok());
        if trust.is_none() && *handshake == Handshake::default() {
            return Ok(Arc::clone(&self.server));
        }
        let check = trust.map(|trust| ClientCheck::new(trust, false));
        server_config(handshake, check, (self.certificates.clone(), &self.tickets)).map(Arc::new)
    }

    /// Returns the configuration for a Gateway's listener, which must have no fault. It offers `protocols`
    /// by ALPN, or else the versions of HTTP.
    pub(super) fn listener_config(
        &self,
        listener: &Arc<ListenerSettings>,
        protocols: Option<Vec<Vec<u8>>>,
    ) -> Result<Arc<ServerConfig>, Error> {
        let certificates = Arc::new(ListenerCertificates(Arc::clone(listener)));
        let mut config = match listener
            .server
            .settings
            .as_ref()
            .and_then(|own| own.client_auth.as_ref())
        {
            Some((auth, trust)) => {
                let check = ClientCheck::new(
                    &trust.clone().map_err(Error::General)?,
                    auth.demand == Demand::Required,
                );
                server_config(&Handshake::default(), Some(check), (certificates, &self.tickets))?
            }
            None => {
                let mut usual = (*self.server).clone();
                usual.cert_resolver = certificates;
                usual
            }
        };
        if let Some(protocols) = protocols {
            config.alpn_protocols = protocols;
        }
        Ok(Arc::new(config))
    }

    /// Returns the connector for a backend, and the name that it expects.
    pub(super) fn connector(&self, key: &Key) -> Result<(TlsConnector, ServerName<'static>)> {
        let name = match &key.name {
            Some(name) => ServerName::try_from(name.to_string())?,
            None => key.address.ip().into(),
        };
        let config = match &key.tls {
            None => Arc::clone(&self.unverified[usize::from(key.protocol.is_http2)]),
            Some(tls) => {
                let mut config = client_config(tls, tls.sends_name, key.protocol.is_http2)?;
                // This configuration serves one connection, so its session cache would never be
                // used.
                config.resumption = Resumption::disabled();
                Arc::new(config)
            }
        };
        Ok((config.into(), name))
    }
}

fn provider(versions: &Versions) -> (Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>) {
    let mut provider = default_provider();
    // As in OpenSSL, a cipher list does not apply to TLS 1.3.
    let rank = |suite: &SupportedCipherSuite| match suite {
        SupportedCipherSuite::Tls13(_) => Some(0),
        SupportedCipherSuite::Tls12(_) => versions.rank(suite.suite()).map(|rank| rank + 1),
    };
    provider.cipher_suites.retain(|suite| rank(suite).is_some());
    provider.cipher_suites.sort_by_key(rank);
    let all = [(versions.has_tls12, &version::TLS12), (versions.has_tls13, &version::TLS13)];
    (
        Arc::new(provider),
        all.into_iter().filter_map(|(is_on, version)| is_on.then_some(version)).collect(),
    )
}

fn server_config(
    handshake: &Handshake,
    check: Option<ClientCheck>,
    (certificates, tickets): (Arc<dyn ResolvesServerCert>, &Arc<dyn ProducesTickets>),
) -> Result<ServerConfig, Error> {
    let (provider, versions) = provider(&handshake.versions);
    let builder =
        ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
    let asks_for_certificate = check.is_some();
    let builder = match check {
        None => builder.with_no_client_auth(),
        Some(check) => builder.with_client_cert_verifier(Arc::new(check)),
    };
    let mut config = builder.with_cert_resolver(certificates);
    let protocols =
        ["h2", "http/1.1", "http/1.0"].into_iter().skip(usize::from(handshake.lacks_http2));
    config.alpn_protocols = protocols.map(Vec::from).collect();
    config.ignore_client_order =
        handshake.versions.ciphers.is_some() && !handshake.follows_client_order;
    // A ticket from a handshake that asked for no certificate would keep a client from sending one.
    if !asks_for_certificate {
        config.ticketer = Arc::clone(tickets);
    } else {
        (config.session_storage, config.send_tls13_tickets) =
            (Arc::new(NoServerSessionStorage {}), 0);
    }
    Ok(config)
}

fn client_config(
    tls: &BackendTls,
    sends_name: bool,
    is_http2: bool,
) -> Result<ClientConfig, Error> {
    let (provider, versions) = provider(&tls.versions);
    let builder =
        ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
    let builder: ConfigBuilder<_, WantsClientCert> =
        builder.dangerous().with_custom_certificate_verifier(Arc::new(BackendCheck(tls.clone())));
    let mut config = match &tls.identity {
        Some(identity) => builder
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.0.key.clone()))),
        None => builder.with_no_client_auth(),
    };
    config.enable_sni = sends_name;
    config.alpn_protocols.extend(is_http2.then(|| b"h2".to_vec()));
    Ok(config)
}

/// Chooses the certificate by SNI from the current table.
#[derive(Debug)]
struct Certificates {
    live: Arc<Live>,
    fallback: Arc<CertifiedKey>,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().unwrap_or_default().trim_end_matches('.');
        let table = &self.live.compiled.load().table;
        let key = table.certificate(host).map_or(&self.fallback, |identity| &identity.key);
        (!table.rejects_unknown_names || table.knows(host)).then(|| Arc::clone(key))
    }
}

/// Chooses among a listener's certificates, by SNI, the client's algorithms and expiry.
#[derive(Debug)]
struct ListenerCertificates(Arc<ListenerSettings>);

impl ResolvesServerCert for ListenerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().unwrap_or_default().trim_end_matches('.');
        let now = jiff::Timestamp::now();
        let best = self.0.certificates.iter().min_by_key(|identity| {
            let is_usable = identity.key.key.choose_scheme(hello.signature_schemes()).is_some();
            (
                !identity.names.cover(host),
                !is_usable,
                identity.expires_at < now,
                !identity.names.iter().any(|name| name == host),
            )
        });
        best.map(|identity| Arc::clone(&identity.key))
    }
}

/// Checks that the peer has the key of its certificate. Unlike rustls's own functions, this accepts
/// any version of X.509.
fn check_signature(
    (message, signature): (&[u8], &DigitallySignedStruct),
    certificate: &CertificateDer<'_>,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let key =
        Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?.public_key();
    let algorithms = default_provider().signature_verification_algorithms;
    if is_tls13 {
        return verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms);
    }
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    // In TLS 1.2 a scheme does not name the curve, so several algorithms may fit.
    let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
    let mut candidates = of_scheme.flat_map(|(_, candidates)| *candidates);
    if candidates
        .any(|candidate| key.verify_signature(*candidate, message, signature.signature()).is_ok())
    {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Implements the methods that both kinds of verifier have.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_signature((message, signature), certificate, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_signature((message, signature), certificate, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            default_provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Asks for a client certificate. Each request is then checked by
/// [`ClientAuth`](crate::routing::access::ClientAuth).
#[derive(Debug)]
struct ClientCheck {
    subjects: Vec<DistinguishedName>,
    /// The authorities, if the handshake fails without a valid certificate.
    required: Option<Arc<Trust>>,
}

impl ClientCheck {
    fn new(trust: &Arc<Trust>, is_required: bool) -> Self {
        let subjects =
            trust.anchors.iter().map(|anchor| DistinguishedName::in_sequence(&anchor.subject));
        Self { subjects: subjects.collect(), required: is_required.then(|| Arc::clone(trust)) }
    }
}

impl ClientCertVerifier for ClientCheck {
    fn client_auth_mandatory(&self) -> bool {
        self.required.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Some(trust) = &self.required {
            let verified = trust.verify((leaf, intermediates), Usage::Client, usize::MAX, now);
            verified.map_err(|why| CertificateError::Other(OtherError(Arc::new(why))))?;
        }
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}

/// Verifies a backend's certificate as the route asks. As in nginx, the default is not to.
#[derive(Debug)]
struct BackendCheck(BackendTls);

impl ServerCertVerifier for BackendCheck {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (trust, depth) = match &self.0.verification {
            Verification::None => return Ok(ServerCertVerified::assertion()),
            Verification::System => (&*SYSTEM, usize::MAX),
            Verification::Trust(trust, depth) => (&*trust.0, *depth),
        };
        let invalid = |why: String| Error::General(format!("invalid backend certificate: {why}"));
        let verified = trust.verify((leaf, intermediates), Usage::Server, depth, now);
        verified.map_err(|why| invalid(why.to_string()))?;
        let name = name.to_str().to_ascii_lowercase();
        let certificate = Certificate::parse(leaf).map_err(invalid)?;
        let (names, alternatives) = (certificate.names(), &self.0.alternative_names);
        let has = |wanted: &AlternativeName| match wanted {
            AlternativeName::Uri(uri) => certificate.uris().any(|own| own == **uri),
            AlternativeName::Hostname(host) => match host.strip_prefix('*') {
                Some(domain) => names.iter().any(|own| own.ends_with(domain)),
                None => names.cover(host),
            },
        };
        if alternatives.is_empty() && !names.cover(&name) {
            return Err(invalid(format!("it is not for {name}")));
        } else if !alternatives.is_empty() && !alternatives.iter().any(has) {
            return Err(invalid("it has none of the subjectAltNames".into()));
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}
