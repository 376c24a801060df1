//! The limits of `docs/gateway.md` at their real values. Only lower bounds of times are asserted.

use std::time::Instant;

use harness::Missing;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use crate::backend::{self, MANUAL};
use crate::gateway::{GRPC_AUTH, SITE, TCP_ROUTE, get, objects, udp_route, vanish, with_proxy};
use crate::proxy::{ADDRESS, eventually, failures};

#[test]
fn the_address_with_the_most_udp_sessions_loses_one_at_the_limit() {
    if getrlimit(Resource::Nofile).maximum.is_some_and(|limit| limit < 10_100) {
        harness::skip(Missing::KernelFeature, "the hard limit of open files is below 10,100");
    }
    with_proxy(udp_route(1), async |_, _| {
        let server = UdpSocket::bind(("198.18.1.1", MANUAL)).await.unwrap();
        let session_of = async |client: (&str, u16)| {
            UdpSocket::bind(client)
                .await
                .unwrap()
                .send_to(b"a", (ADDRESS, SITE.port(0)))
                .await
                .unwrap();
            server.recv_from(&mut [0]).await.unwrap().1
        };
        let modest = session_of(("198.19.0.1", 10_000)).await;
        let mut ports = (10_000..).filter(|port| *port != SITE.port(0));
        let mut sessions = vec![modest];
        let mut refreshed = Instant::now();
        for port in ports.by_ref().take(9_999) {
            sessions.push(session_of(("198.19.0.2", port)).await);

            // On a busy machine, the first sessions would expire before the last one opens.
            if refreshed.elapsed().as_secs() >= 20 {
                refreshed = Instant::now();
                for session in &sessions {
                    server.send_to(b"b", session).await.unwrap();
                }
            }
        }
        assert_eq!(failures("udp_session_limit").await, 0);
        session_of(("198.19.0.2", ports.next().unwrap())).await;
        assert!(eventually(async || failures("udp_session_limit").await == 1).await);
        assert_eq!(session_of(("198.19.0.1", 10_000)).await, modest);
    });
}

#[test]
fn a_silent_udp_session_ends_after_a_minute() {
    with_proxy(udp_route(1), async |files, _| {
        let _server = UdpSocket::bind(("198.18.1.1", MANUAL)).await.unwrap();
        let (client, start) = (UdpSocket::bind("198.19.0.1:0").await.unwrap(), Instant::now());
        client.send_to(b"a", (ADDRESS, SITE.port(0))).await.unwrap();
        until(async || !files.access_log().is_empty()).await;
        assert!(start.elapsed().as_secs() >= 60);
    });
}

#[test]
fn an_idle_connection_to_a_vanished_backend_ends() {
    with_proxy(objects(TCP_ROUTE), async |_, _| {
        let listener = backend::listen(MANUAL, 1);
        let mut client = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        vanish(&server);
        client.read_u8().await.unwrap_err();
    });
}

#[test]
fn a_stalled_mirror_has_512_copies_for_ten_seconds() {
    let row = "rules: [{to: web, filters: [{type: RequestMirror, \
        requestMirror: {backendRef: {name: stalled, port: 8000}}}]}]";
    with_proxy(objects(row), async |_, _| {
        let start = Instant::now();
        let may_have_timed_out = || start.elapsed().as_secs() >= 10;
        for (requests, dropped) in [(512, 0), (1, 1)] {
            for _ in 0..requests {
                assert_eq!(get().await, "200");
            }
            assert!(failures("mirror").await == dropped || may_have_timed_out());
        }
        until(async || failures("mirror").await == 513).await;
        assert!(may_have_timed_out());
    });
}

#[test]
fn a_silent_authentication_service_fails_a_request_after_ten_seconds() {
    with_proxy(
        objects(&GRPC_AUTH.replace("GRPC", "HTTP").replace("manual", "stalled")),
        async |_, _| {
            let mut client = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
            let (start, mut response) = (Instant::now(), String::new());
            client.write_all(b"GET / HTTP/1.0\r\nHost: a\r\n\r\n").await.unwrap();
            client.read_to_string(&mut response).await.unwrap();
            assert!(response.contains(" 500 ") && start.elapsed().as_secs() >= 10, "{response}");
        },
    );
}

/// Polls until the deadline of [`with_proxy`].
async fn until(mut condition: impl AsyncFnMut() -> bool) {
    while !eventually(&mut condition).await {}
}
