//! Failover from API servers that accept connections but do not work.

use std::net::SocketAddr;
use std::time::Duration;

use conf::source::kubernetes::{Access, Api, Source, Timing};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until};

use super::apiserver::{ApiServer, Store};
use super::certificates::Authority;
use super::{ClusterState, Reader, config, runtime, written};

/// Starts a server that sends `response` to each client after `delay` and then stays silent.
async fn scripted(response: &'static str, delay: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut request = [0; 4096];
                while stream.read(&mut request).await? > 0 {
                    sleep_until(Instant::now() + delay).await;
                    stream.write_all(response.as_bytes()).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    address
}

fn working(store: &Store) -> ApiServer {
    ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap()
}

async fn client(servers: Vec<String>) -> Api {
    let folder = tempfile::tempdir().unwrap();
    let (file, ca) = (folder.path().join("kubeconfig"), folder.path().join("ca.crt"));
    std::fs::write(&ca, Authority::new("test").pem()).unwrap();
    let cluster = format!("certificate-authority: '{}'", ca.display());
    std::fs::write(&file, working(&Store::new(1)).kubeconfig_of(&cluster, "token: a")).unwrap();
    Api::new(Access { kubeconfig: Some(file), servers, ..Access::default() }).await.unwrap()
}

async fn synced(api: Api) -> Reader {
    let source = Source::start(api, Timing::default(), 7);
    let mut reader = Reader { source, state: ClusterState::new(config()), anchors: Vec::new() };
    reader.until("the initial sync", |reader| reader.source.objects().health().complete).await;
    reader
}

fn syncs_from_second_server(scheme: &str, response: &'static str) {
    runtime().block_on(async {
        let (first, second) = (scripted(response, Duration::ZERO).await, working(&Store::new(1)));
        let second = format!("http://{}", second.address());
        let api = client(vec![format!("{scheme}://{first}"), second.clone()]).await;
        assert_eq!(synced(api).await.source.objects().health().server, second);
    });
}

#[test]
fn stalled_handshake() {
    syncs_from_second_server("https", "");
}

#[test]
fn stalled_headers() {
    syncs_from_second_server("http", "");
}

#[test]
fn stalled_list() {
    syncs_from_second_server("http", "HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n{");
}

#[test]
fn server_error_with_a_long_retry_after() {
    let response = "HTTP/1.1 503 Unavailable\r\nretry-after: 120\r\ncontent-length: 0\r\n\r\n";
    syncs_from_second_server("http", response);
}

#[test]
fn slow_response_arrives_if_all_servers_are_slow() {
    runtime().block_on(async {
        let response = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
        let url = format!("http://{}", scripted(response, Duration::from_secs(4)).await);
        let api = client(vec![url.clone(), url]).await;
        api.get("/api/v1/pods").await.unwrap_err();
        assert_eq!(api.get("/api/v1/pods").await.unwrap(), b"{}");
    });
}

#[test]
fn watches_leave_a_server_that_stalls() {
    runtime().block_on(async {
        let stores = [Store::new(1), Store::new(2)];
        let servers = stores.each_ref().map(working);
        let api = client(servers.iter().map(|it| format!("http://{}", it.address())).collect());
        let api = api.await;
        let mut reader = synced(api.clone()).await;
        stores[1].set("services", &written("services", 0, 0));
        stores[0].hold(&["nodes"]);
        api.get("/api/v1/nodes").await.unwrap_err();
        reader.until("the Service arrives", |reader| reader.state.services().count() == 1).await;
    });
}
