//! Gateways while their objects, ports and processes change, and the protocols that tables lack.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use serde_json::{Value, json};
use socket2::{SockFilter, SockRef};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::backend::{self, MANUAL};
use crate::client::Call;
use crate::gateway_rows::statuses;
use crate::manifests::{self, Site};
use crate::proxy::{ADDRESS, DEADLINE, Files, Proxy, eventually, isolated};
use crate::table::{GATEWAY, Reply, Request, Table};

pub(crate) const SITE: Site = Site { number: 1, class: GATEWAY };

pub(crate) const TCP_ROUTE: &str = "api:
    Gateway main: {listeners: [{name: a, port: <port0>, protocol: TCP}]}
    TCPRoute a: {rules: [{to: manual}]}";

pub(crate) const GRPC_AUTH: &str = "rules: [{to: web, filters: [{type: ExternalAuth, \
    externalAuth: {protocol: GRPC, backendRef: {name: manual, port: 8000}}}]}]";

#[test]
fn changes_to_routes_grants_and_services_take_effect() {
    const ROUTE: &str = "rules: [{backendRefs: [{name: errors, namespace: shared, port: 8000}]}]";
    const GRANT: &str = "api: {ReferenceGrant shared/a: {to: [{kind: Service}], \
        from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: <ns>}]}}";
    let granted = format!("{ROUTE}\n{GRANT}");
    with_proxy(objects(&granted), async |files, _| {
        expect_response("500").await;
        files.apply("shared", &manifests::shared(&Table::default()));
        for (row, status, count) in [
            (&*granted, "200", "1"),
            (ROUTE, "500", "1"),
            ("rules: [{to: web}]", "200", "1"),
            (GRANT, "404", "0"),
        ] {
            files.apply("row", &objects(row));
            expect_response(status).await;
            expect_status(files, "Gateway main http attached_routes", count).await;
        }
    });
}

#[test]
fn a_tcp_connection_ends_with_its_grant() {
    const ROUTE: &str = "api:
        Gateway main: {listeners: [{name: a, port: <port0>, protocol: TCP}]}
        TCPRoute a: {rules: [{backendRefs: [{name: manual, namespace: row-2, port: 8000}]}]}";
    const GRANT: &str = "api: {ReferenceGrant a: {to: [{kind: Service}], \
        from: [{group: gateway.networking.k8s.io, kind: TCPRoute, namespace: row-1}]}}";
    let of_owner = |row| {
        let site = Site { number: 2, ..SITE };
        site.objects(&site.expand(&serde_saphyr::from_str(row).unwrap()))
    };
    let services = of_owner("api: {TCPRoute unused: {rules: [{to: manual}]}}");
    let services = Vec::from_iter(
        services
            .into_iter()
            .filter(|object| object["kind"] == "Service" || object["kind"] == "EndpointSlice"),
    );
    let grant = of_owner(GRANT).into_iter().filter(|object| object["kind"] == "ReferenceGrant");
    let ungranted = [objects(ROUTE), services].concat();

    with_proxy(ungranted.iter().cloned().chain(grant).collect(), async |files, _| {
        let listener = backend::listen(MANUAL, 1);
        let mut client = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_u8(1).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 1);

        files.apply("row", &ungranted);
        client.read_u8().await.unwrap_err();
    });
}

#[test]
fn a_port_opens_once_it_is_free_and_closes_with_its_listener() {
    with_proxy(Vec::new(), async |files, _| {
        let rival = backend::listen(SITE.port(0), 1);
        files.apply("row", &objects("rules: [{to: web}]"));
        expect_status(files, "Gateway main http Accepted", "false PortUnavailable").await;
        drop(rival);
        expect_status(files, "Gateway main http Programmed", "true Programmed").await;
        expect_response("200").await;
        files.apply("row", &[]);
        assert!(
            eventually(async || TcpStream::connect((ADDRESS, SITE.port(0))).await.is_err()).await
        );
    });
}

#[test]
fn an_upgrade_keeps_the_ports_open() {
    with_proxy(objects("rules: [{to: web}]"), async |_, proxy| {
        let old = proxy.children();
        proxy.reload();
        let has_upgraded = async || {
            let is_done = !proxy.children().contains(&old[0]);
            assert_eq!(get().await, "200");
            is_done
        };
        assert!(eventually(has_upgraded).await);
    });
}

#[test]
fn an_invalid_edit_leaves_the_previous_version_after_a_restart() {
    isolated(async {
        let files = Files::new();
        files.apply("site", &objects("rules: [{to: web}]"));
        let proxy = Proxy::start(&files, &[]).await.unwrap();
        expect_response("200").await;

        fs::write(files.path("manifests/site.json"), "{").unwrap();
        let is_reported = async || files.list().await.unwrap()["errors"] != json!([]);
        assert!(eventually(is_reported).await);
        proxy.stop().await.unwrap();

        let proxy = Proxy::start(&files, &[]).await.unwrap();
        expect_response("200").await;
        proxy.stop().await.unwrap();
    });
}

#[test]
fn an_invalid_update_with_a_login_closes_both_versions_of_a_route() {
    let route = |path: &str, protection: &str| {
        format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: a, namespace: row-1}}, \
             spec: {{parentRefs: [{{name: main}}], rules: [{{{protection} matches: [{{path: {{value: {path}}}}}], \
             backendRefs: [{{name: web, port: 8000}}]}}]}}}}"
        )
    };
    let login = "filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}}}],";
    check_invalid_updates((&SITE, "rules: [{to: web}]"), route, login, "500");
}

#[test]
fn an_invalid_update_with_a_login_closes_both_versions_of_an_ingress() {
    let ingress = |path: &str, protection: &str| {
        format!(
            "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: a, namespace: row-1, annotations: {{{protection}}}}}, \
             spec: {{ingressClassName: weft, rules: [{{host: row-1.test, http: {{paths: [{{path: {path}, pathType: Prefix, \
             backend: {{service: {{name: web, port: {{number: 8000}}}}}}}}]}}}}]}}}}"
        )
    };
    let login = "nginx.ingress.kubernetes.io/auth-url: 'http://auth.test:8080/'";
    check_invalid_updates((&Site { class: "weft", ..SITE }, "{}"), ingress, login, "503");
}

#[test]
fn an_invalid_update_with_client_validation_closes_a_gateway() {
    let valid = objects("rules: [{to: web}]");
    let mut invalid = valid.clone();
    let gateway = invalid.iter_mut().find(|object| object["kind"] == "Gateway").unwrap();
    let validation = json!({"caCertificateRefs": [{"nmae": "ca"}]});
    gateway["spec"]["tls"] = json!({"frontend": {"default": {"validation": validation}}});

    let is_open = async || TcpStream::connect((ADDRESS, SITE.port(0))).await.is_ok();
    with_proxy(valid.clone(), async |files, _| {
        expect_response("200").await;
        files.apply("row", &invalid);
        assert!(eventually(async || !is_open().await).await);

        files.apply("row", &valid);
        assert!(eventually(is_open).await);
        expect_response("200").await;
    });
}

/// `row` serves all paths. `object` returns the manifest for one path with a login or without.
fn check_invalid_updates(
    (site, row): (&Site, &str),
    object: impl Fn(&str, &str) -> String,
    login: &str,
    closed: &str,
) {
    let status_of = async |path: &str| {
        backend::prepare(&site.namespace(), Reply::default(), Reply::default());
        let request = serde_json::from_value(json!({"url": path})).unwrap();
        Call::new(site, request).send().await.status()
    };
    let with_typo = |text: String| text.replace("spec: {", "spec: {typo: 1, ");
    let cut_short = |text: String| text.trim_end_matches('}').to_owned();

    with_proxy(site.objects(&serde_saphyr::from_str(row).unwrap()), async |files, _| {
        let replace = |text: String| {
            fs::write(files.path("staged"), text).unwrap();
            fs::rename(files.path("staged"), files.path("manifests/a.yaml")).unwrap();
        };
        let write = async |text: String, is_valid: bool| {
            replace(text);
            let is_read = async || {
                let report = files.list().await.unwrap();
                (report["errors"] == json!([])) == is_valid && report.to_string().contains("/old")
            };
            assert!(eventually(is_read).await, "{}", files.list().await.unwrap());
        };
        let expect = async |path, status: &str| {
            let is_met = eventually(async || status_of(path).await == status).await;
            assert!(is_met, "{path}: {} {}", status_of(path).await, files.list().await.unwrap());
        };

        for damage in [with_typo, cut_short] {
            write(object("/old", ""), true).await;
            expect("/old", "200").await;
            write(damage(object("/new", "")), false).await;
            assert_eq!(status_of("/old").await, "200");

            replace(damage(object("/new", login)));
            expect("/old", closed).await;
            expect("/new", closed).await;
        }
    });
}

#[test]
fn an_unreadable_file_closes_the_services_that_it_may_protect() {
    with_proxy(objects("rules: [{to: web}]"), async |files, _| {
        let file = files.path("manifests/policy.yaml");
        fs::write(&file, "kind: BackendTLSPolicy\nmetadata: {name: a, namespace: row-1\nspec:\n  targetRefs: [{name: web}]\n").unwrap();
        expect_response("500").await;
        fs::remove_file(file).unwrap();
        expect_response("200").await;
    });
}

#[test]
fn a_tcp_server_may_speak_first_and_reply_after_the_client_has_finished() {
    with_proxy(objects(TCP_ROUTE), async |_, _| {
        let listener = backend::listen(MANUAL, 1);
        let mut client = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_u8(1).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 1);
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        server.write_u8(2).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
    });
}

#[test]
fn a_reset_reaches_the_other_side() {
    with_proxy(objects(TCP_ROUTE), async |_, _| {
        let listener = backend::listen(MANUAL, 1);
        for is_by_client in [true, false] {
            let client = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
            let (server, _) = listener.accept().await.unwrap();
            let (mut broken, mut other) =
                if is_by_client { (client, server) } else { (server, client) };
            broken.write_u8(1).await.unwrap();
            other.read_u8().await.unwrap();
            SockRef::from(&broken).set_linger(Some(Duration::ZERO)).unwrap();
            drop(broken);
            assert_eq!(other.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
        }
    });
}

#[test]
fn a_connection_to_a_removed_endpoint_ends_when_that_stops_acknowledging() {
    with_proxy(objects(TCP_ROUTE), async |files, _| {
        let listener = backend::listen(MANUAL, 1);
        let mut client = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        vanish(&server);
        files.apply("row", &objects(&TCP_ROUTE.replace("manual", "web")));
        client.write_u8(1).await.unwrap();
        client.read_u8().await.unwrap_err();
    });
}

#[test]
fn a_udp_session_replies_from_the_clients_destination_and_follows_its_endpoint() {
    with_proxy(udp_route(1), async |files, _| {
        let client = UdpSocket::bind("198.19.0.1:0").await.unwrap();
        client.connect(("192.0.2.77", SITE.port(0))).await.unwrap();
        let (server, mut buffer) =
            (UdpSocket::bind(("198.18.1.1", MANUAL)).await.unwrap(), vec![0; 65_536]);
        let mut sources = Vec::new();
        for len in [0, 5, 60_000] {
            client.send(&buffer[..len]).await.unwrap();
            let (received, source) = server.recv_from(&mut buffer).await.unwrap();
            server.send_to(&buffer[..received], source).await.unwrap();
            assert_eq!(client.recv(&mut buffer).await.unwrap(), len);
            sources.push(source);
        }
        assert_eq!(sources, [sources[0]; 3]);

        let successor = UdpSocket::bind(("198.18.1.2", MANUAL)).await.unwrap();
        files.apply("row", &udp_route(2));
        let has_moved = async || {
            client.send(b"again").await.unwrap();
            timeout(Duration::from_millis(50), successor.recv(&mut buffer)).await.is_ok()
        };
        assert!(eventually(has_moved).await);
    });
}

/// The messages are written by hand, with the field numbers of `envoy.service.auth.v3`.
#[test]
fn a_grpc_service_decides_on_requests() {
    const ALLOW: &[u8] =
        b"\x0a\x00\x1a\x19\x12\x0f\x0a\x0d\x0a\x06X-User\x12\x03ada\x3a\x06\x0a\x01k\x12\x01&";
    const DENY: &[u8] = b"\x0a\x02\x08\x07\x12\x05\x0a\x03\x08\x91\x03";
    let cases = [
        (DENY, 0, "401"),
        (b"", 0, "403"),
        (b"\xff", 0, "500"),
        (ALLOW, 14, "500"),
        (ALLOW, 0, "200"),
    ];
    with_proxy(objects(GRPC_AUTH), async |_, _| {
        let listener = backend::listen(MANUAL, 8);
        let service = async {
            let mut connection =
                h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            for (message, code, _) in cases {
                let (request, mut sender) = connection.accept().await.unwrap().unwrap();
                assert_eq!(request.uri().path(), "/envoy.service.auth.v3.Authorization/Check");
                tokio::spawn(async move {
                    let query = request.into_body().data().await.unwrap().unwrap();
                    assert!(
                        String::from_utf8_lossy(&query).contains("\x22\x01/\x2a\x0arow-1.test"),
                        "{query:?}"
                    );
                    let mut body = sender.send_response(http::Response::new(()), false).unwrap();
                    body.send_data(
                        [&[0, 0, 0, 0, message.len().try_into().unwrap()], message].concat().into(),
                        false,
                    )
                    .unwrap();
                    body.send_trailers(
                        [("grpc-status".parse().unwrap(), http::HeaderValue::from(code))]
                            .into_iter()
                            .collect(),
                    )
                    .unwrap();
                });
            }
            connection.accept().await;
        };
        let client = async {
            for (_, _, status) in cases {
                assert_eq!(get().await, status);
            }
        };
        tokio::select! { () = service => panic!("the connection has ended"), () = client => {} }
        let forwarded = &backend::received(&SITE.namespace())[0];
        assert_eq!(
            ["X-User", "target"].map(|name| forwarded.field(name).unwrap()),
            ["ada", "/?k=%26"]
        );
    });
}

#[test]
fn a_grpc_service_gets_the_uri_or_subject_of_a_client_certificate() {
    let row = format!(
        "{GRPC_AUTH}\napi: {{Gateway main: {{tls: {{frontend: {{default: {{validation: \
        {{caCertificateRefs: [{{kind: Secret, name: ca}}]}}}}}}}}}}}}"
    );
    with_proxy(objects(&row), async |_, _| {
        let listener = backend::listen(MANUAL, 8);
        let cases =
            [("proxy", "\x22\x10CN=proxy,O=Tests"), ("with-uri", "\x22\x0fspiffe://test/a")];
        for (certificate, _) in cases {
            let url = Some(format!("https://{}/", SITE.host()));
            tokio::spawn(
                Call::new(
                    &SITE,
                    Request { url, certificate: Some(certificate.into()), ..Request::default() },
                )
                .send(),
            );
        }
        let (sender, mut queries) = tokio::sync::mpsc::unbounded_channel();
        let serve = async move |stream| {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok(exchange)) = connection.accept().await {
                sender.send(exchange).unwrap();
            }
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serve = serve.clone();
                tokio::spawn(async move { serve(stream).await });
            }
        });
        let (mut text, mut unanswered) = (String::new(), Vec::new());
        for _ in cases {
            let (request, responder) = queries.recv().await.unwrap();
            unanswered.push(responder);
            text += &String::from_utf8_lossy(&request.into_body().data().await.unwrap().unwrap());
        }
        assert!(cases.iter().all(|(_, principal)| text.contains(principal)), "{text:?}");
    });
}

#[test]
fn a_grpc_call_outlasts_an_outage_that_would_end_an_http1_request() {
    const OUTAGE: Duration = Duration::from_secs(11);

    let route = "api: {GRPCRoute a: {rules: [{to: manual}]}, Gateway main: {listeners: [{name: a, port: <port0>, protocol: HTTP}]}}";
    with_proxy(objects(route), async |_, _| {
        let listener = backend::listen(MANUAL, 1);
        let stream = TcpStream::connect((ADDRESS, SITE.port(0))).await.unwrap();
        let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);

        let request = http::Request::post(format!("http://{}/a.A/Call", SITE.host()));
        let request = request.header("content-type", "application/grpc").body(()).unwrap();
        let (mut response, mut body) = client.send_request(request, false).unwrap();
        let (server, _) = listener.accept().await.unwrap();

        vanish(&server);
        body.send_data("message".into(), true).unwrap();
        timeout(OUTAGE, &mut response).await.unwrap_err();
        SockRef::from(&server).detach_filter().unwrap();

        let mut server = h2::server::handshake(server).await.unwrap();
        let (_request, mut sender) = server.accept().await.unwrap().unwrap();
        sender.send_response(http::Response::new(()), true).unwrap();
        tokio::spawn(async move { server.accept().await.is_some() });
        assert_eq!(response.await.unwrap().status(), 200);
    });
}

/// Makes a socket ignore all packets.
pub(crate) fn vanish(socket: &TcpStream) {
    const RETURN_ZERO: SockFilter = SockFilter::new(6, 0, 0, 0);
    SockRef::from(socket).attach_filter(&[RETURN_ZERO]).unwrap();
}

#[test]
fn a_missing_mirror_does_not_hide_a_missing_backend() {
    let row = "rules: [{to: web, filters: [{type: RequestMirror, requestMirror: {backendRef: {name: shadow, port: 80}}}]}, \
               {to: misspelled, matches: [{path: {value: /pay}}]}]";
    with_proxy(objects(row), async |files, _| {
        let report = files.list().await.unwrap();
        let faults = report["gateway_api"].to_string();
        assert!(faults.contains("shadow") && faults.contains("misspelled"), "{faults}");
    });
}

/// Returns a UDPRoute whose endpoint has this last address byte.
pub(crate) fn udp_route(byte: u8) -> Vec<Value> {
    let text = json!(objects(&TCP_ROUTE.replace("TCP", "UDP"))).to_string();
    let text = text.replace("198.18.1.25", &format!("198.18.1.{byte}"));
    let text = text.replace(r#""name":"main","port""#, r#""protocol":"UDP","name":"main","port""#);
    serde_json::from_str(&text).unwrap()
}

pub(crate) fn objects(row: &str) -> Vec<Value> {
    SITE.objects(&SITE.expand(&serde_saphyr::from_str(row).unwrap()))
}

/// Runs a test with a proxy that listens on all addresses.
pub(crate) fn with_proxy(objects: Vec<Value>, test: impl AsyncFnOnce(&Files, &Proxy<'_>)) {
    isolated(async {
        let files = Files::new();
        files.apply("row", &objects);
        let proxy = Proxy::start(&files, &["--http=[::]:80".into()]).await.unwrap();
        timeout(15 * DEADLINE, test(&files, &proxy)).await.unwrap();
        proxy.stop().await.unwrap();
    });
}

pub(crate) async fn get() -> String {
    backend::prepare(&SITE.namespace(), Reply::default(), Reply::default());
    Call::new(&SITE, Request::default()).send().await.status()
}

async fn expect_response(status: &str) {
    assert!(
        eventually(async || get().await == status).await,
        "expected {status}, got {}",
        get().await
    );
}

async fn expect_status(files: &Files, key: &str, value: &str) {
    let found = async || statuses(&files.list().await.unwrap(), &SITE.namespace()).remove(key);
    assert!(
        eventually(async || found().await.as_deref() == Some(value)).await,
        "{key}: {:?}",
        found().await
    );
}
