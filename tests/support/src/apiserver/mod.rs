//! Mock Kubernetes API server with paginated lists, watches, compaction and injected server and
//! network faults.
//!
//! Objects are stored as JSON without schema validation and get the fields that a current API
//! server adds.

mod requests;
mod store;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

use self::requests::answer;
pub use self::store::{Faults, Recorded, Store};

/// A running server. Stops when dropped.
#[derive(Debug)]
pub struct ApiServer {
    address: SocketAddr,
    scheme: &'static str,
    runtime: Option<tokio::runtime::Runtime>,
}

impl ApiServer {
    /// Serves a store at an address. Port 0 selects a free port.
    pub fn start(store: Store, address: SocketAddr) -> std::io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        Self::serve(store, listener)
    }

    /// Serves a store.
    pub fn serve(store: Store, listener: std::net::TcpListener) -> std::io::Result<Self> {
        Self::run(store, listener, None)
    }

    /// Serves a store over TLS.
    pub fn serve_tls(
        store: Store,
        listener: std::net::TcpListener,
        tls: Arc<ServerConfig>,
    ) -> std::io::Result<Self> {
        Self::run(store, listener, Some(tls))
    }

    fn run(
        store: Store,
        listener: std::net::TcpListener,
        tls: Option<Arc<ServerConfig>>,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("apiserver")
            .enable_all()
            .build()?;
        let app = Router::new().fallback(answer).with_state(store);
        let scheme = if tls.is_some() { "https" } else { "http" };
        runtime.spawn(async move {
            let listener =
                tokio::net::TcpListener::from_std(listener).expect("the listener does not block");
            match tls {
                Some(tls) => axum::serve(Tls::new(listener, tls), app).await,
                None => axum::serve(listener, app).await,
            }
        });
        Ok(Self { address, scheme, runtime: Some(runtime) })
    }

    /// The listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a kubeconfig for this server.
    pub fn kubeconfig(&self) -> String {
        self.kubeconfig_of("", "token: secret")
    }

    /// Returns a kubeconfig with extra cluster and user fields, each given as one line of YAML.
    pub fn kubeconfig_of(&self, cluster: &str, user: &str) -> String {
        let Self { address, scheme, .. } = self;
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: lab\n\
             clusters: [{{name: lab, cluster: {{server: '{scheme}://{address}', {cluster}}}}}]\n\
             users: [{{name: node, user: {{{user}}}}}]\n\
             contexts: [{{name: lab, context: {{cluster: lab, user: node}}}}]\n"
        )
    }
}

/// Connections that have completed the TLS handshake.
struct Tls {
    made: mpsc::Receiver<(TlsStream<TcpStream>, SocketAddr)>,
    address: SocketAddr,
}

impl Tls {
    fn new(listener: tokio::net::TcpListener, config: Arc<ServerConfig>) -> Self {
        let address = listener.local_addr().expect("it is bound");
        let (send, made) = mpsc::channel(16);
        tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(config);
            while let Ok((stream, client)) = listener.accept().await {
                let (acceptor, send) = (acceptor.clone(), send.clone());
                // A slow handshake must not block others. Clients that reject the certificate
                // disconnect.
                tokio::spawn(async move {
                    if let Ok(stream) = acceptor.accept(stream).await {
                        let _ = send.send((stream, client)).await;
                    }
                });
            }
        });
        Self { made, address }
    }
}

impl axum::serve::Listener for Tls {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        match self.made.recv().await {
            Some(made) => made,
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Drop for ApiServer {
    /// Aborts all connections.
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        // Shut down on another thread: this one may belong to a different runtime.
        let end = std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(5)));
        // The panic hook has already reported any panic.
        let _ = end.join();
    }
}
