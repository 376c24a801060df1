//! TLS settings toward clients and backends.

use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::ingress::live::Live;
use crate::ingress::translate::certified_key;

pub(super) struct Configs {
    pub(super) acceptor: TlsAcceptor,
    unverified: [Arc<ClientConfig>; 2],
    /// Built on first use, since it loads the system's certificate authorities.
    verified: OnceLock<Arc<ClientConfig>>,
}

impl Configs {
    pub(super) fn new(live: Arc<Live>) -> Result<Self> {
        let provider = Arc::new(default_provider());
        let own = rcgen::generate_simple_self_signed(["ingress.invalid".to_owned()])
            .context("cannot create a certificate")?;
        let fallback =
            certified_key(own.cert.pem().as_bytes(), own.signing_key.serialize_pem().as_bytes());
        let certificates =
            Certificates { live, fallback: Arc::new(fallback.map_err(anyhow::Error::msg)?) };
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(certificates));
        server.alpn_protocols = vec![b"h2".into(), b"http/1.1".into(), b"http/1.0".into()];
        server.ticketer = Ticketer::new()?;
        let verifier = Arc::new(AnyCertificate(provider.signature_verification_algorithms));
        let client =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let http1 =
            client.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
        let mut http2 = http1.clone();
        http2.alpn_protocols = vec![b"h2".into()];
        let unverified = [http1, http2].map(Arc::new);
        Ok(Self { acceptor: Arc::new(server).into(), unverified, verified: OnceLock::new() })
    }

    /// Returns a connector that accepts any certificate.
    pub(super) fn unverified(&self, is_http2: bool) -> TlsConnector {
        Arc::clone(&self.unverified[usize::from(is_http2)]).into()
    }

    /// Returns a connector that trusts the system's certificate authorities.
    pub(super) fn verified(&self) -> TlsConnector {
        let config = self.verified.get_or_init(|| {
            let (found, mut roots) = (rustls_native_certs::load_native_certs(), RootCertStore::empty());
            if roots.add_parsable_certificates(found.certs).0 == 0 {
                tracing::warn!(errors = ?found.errors, "no certificate authority found; set SSL_CERT_FILE");
            }
            let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
            let builder = builder.with_safe_default_protocol_versions().expect("it succeeded at startup");
            Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
        });
        Arc::clone(config).into()
    }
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
        Some(Arc::clone(
            self.live.compiled.load().table.certificate(host).unwrap_or(&self.fallback),
        ))
    }
}

/// Accepts any certificate: an Ingress has no way to name the authority of its backends.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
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

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
