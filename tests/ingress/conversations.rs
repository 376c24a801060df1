//! Exchanges whose steps depend on each other, which a table cannot express.

use std::collections::BTreeSet;
use std::future::poll_fn;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::backend::{self, MANUAL};
use crate::client::{Call, Stream};
use crate::manifests::Site;
use crate::message::{Message, ROW_HEADER, encode, generated_body};
use crate::proxy::{DEADLINE, Files, Proxy, eventually, isolated};
use crate::table::{Map, Reply, Request, Row};

const TO_MANUAL: &str = "paths: [Prefix / manual]";
const TO_MANUAL_UNBUFFERED: &str =
    "{paths: [Prefix / manual], annotations: {proxy-request-buffering: off, proxy-body-size: 0}}";

#[test]
fn websocket_carries_early_data_both_ways() {
    in_both_classes(TO_MANUAL, async |scene| {
        for scheme in ["http", "https"] {
            let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n";
            let mut client = scene.connect(scheme).await;
            send(&mut client, scene.head("GET", upgrade) + "\r\nearly").await;
            let (mut server, request) = scene.accept().await;
            assert_eq!(request.field("Upgrade").unwrap(), "websocket");
            assert_eq!(request.field("Connection").unwrap().to_lowercase(), "upgrade");
            let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
            send(&mut server, format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\nhello"))
                .await;
            let response = response(&mut client, "101").await;
            assert_eq!(response.field("Upgrade").unwrap(), "websocket");
            assert_eq!(response.field("Connection").unwrap().to_lowercase(), "upgrade");
            receive(&mut client, b"hello").await;
            receive(&mut server, b"early").await;
            let bulk = generated_body(1 << 20);
            tokio::join!(send(&mut client, &bulk), receive(&mut server, &bulk));
            tokio::join!(send(&mut server, &bulk), receive(&mut client, &bulk));
            drop(client);
            assert_closed(&mut server).await;
        }
    });
}

#[test]
fn an_http2_client_gets_early_hints_before_the_response() {
    in_both_classes(TO_MANUAL, async |scene| {
        let (mut client, connection) =
            h2::client::handshake(scene.connect("http").await).await.unwrap();
        let conversation = async {
            let request =
                http::Request::get(format!("http://{}/", scene.site.host())).body(()).unwrap();
            let (mut response, _) = client.send_request(request, true).unwrap();
            let (mut server, _) = scene.accept().await;

            send(&mut server, "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\nServer: secret\r\n\r\n")
                .await;
            let hint =
                poll_fn(|context| response.poll_informational(context)).await.unwrap().unwrap();
            assert_eq!((hint.status().as_u16(), hint.headers().len()), (103, 1));
            assert_eq!(hint.headers()["link"], "</a>");

            send(&mut server, "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").await;
            assert_eq!(response.await.unwrap().status(), 204);
        };
        tokio::select! {
            () = conversation => {}
            ended = connection => panic!("{ended:?}"),
        }
    });
}

#[test]
fn an_http2_upload_gets_a_large_window() {
    in_both_classes(TO_MANUAL_UNBUFFERED, async |scene| {
        let (mut client, connection) =
            h2::client::handshake(scene.connect("http").await).await.unwrap();
        let conversation = async {
            let request = http::Request::put(format!("http://{}/", scene.site.host()));
            let request = request.header("content-length", 8 << 20).body(()).unwrap();
            let (_response, mut body) = client.send_request(request, false).unwrap();
            let _server = scene.accept().await;

            // The client's own buffer holds 400 kB.
            body.reserve_capacity(300 << 10);
            while body.capacity() < 300 << 10 {
                poll_fn(|context| body.poll_capacity(context)).await.unwrap().unwrap();
            }
        };
        tokio::select! {
            () = conversation => {}
            ended = connection => panic!("{ended:?}"),
        }
    });
}

#[test]
fn a_reset_without_an_error_does_not_complete_an_upload() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const END_HEADERS: u8 = 4;
    let frame = |kind, flags, payload: &[u8]| {
        [&[0, 0, payload.len().try_into().unwrap(), kind, flags, 0, 0, 0, 1], payload].concat()
    };
    in_both_classes(TO_MANUAL_UNBUFFERED, async |scene| {
        let (mut client, host) = (scene.connect("http").await, scene.site.host());
        // POST, http, / and the authority, in HPACK.
        let head =
            [&[0x83, 0x86, 0x84, 1, host.len().try_into().unwrap()], host.as_bytes()].concat();
        send(&mut client, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
        send(&mut client, [frame(HEADERS, END_HEADERS, &head), frame(DATA, 0, b"half")].concat())
            .await;
        let (mut server, _) = scene.accept().await;
        receive(&mut server, b"4\r\nhalf\r\n").await;
        send(&mut client, frame(RST_STREAM, 0, &[0; 4])).await;
        assert_closed(&mut server).await;
    });
}

#[test]
fn metrics_have_the_expiry_of_certificates() {
    in_both_classes("tls: expired", async |scene| {
        let mut stream = BufReader::new(TcpStream::connect("127.0.0.1:10254").await.unwrap());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
        let mut metrics = String::new();
        stream.read_to_string(&mut metrics).await.unwrap();
        let (name, host) = ("weft_ingress_certificate_expiry_timestamp_seconds", scene.site.host());
        // 2001-01-01T00:00:00Z
        assert!(metrics.contains(&format!("{name}{{host=\"{host}\"}} 978307200")), "{metrics}");
    });
}

#[test]
fn declined_upgrade_opens_no_tunnel() {
    let row =
        "{others: [{paths: [Prefix /admin api], annotations: {denylist-source-range: 0.0.0.0/0}}]}";
    in_both_classes(row, async |scene| {
        let mut client = scene.connect("http").await;
        send(&mut client, scene.head("GET", "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"))
            .await;
        response(&mut client, "200").await;
        send(&mut client, scene.head("GET", "\r\n").replacen('/', "/admin", 1)).await;
        response(&mut client, "403").await;
    });
}

#[test]
fn expect_continue_is_answered_before_the_body() {
    in_both_classes("{}", async |scene| {
        let mut client = scene.connect("http").await;
        send(&mut client, scene.head("POST", "Expect: 100-continue\r\nContent-Length: 5\r\n\r\n"))
            .await;
        response(&mut client, "100").await;
        send(&mut client, "hello").await;
        response(&mut client, "200").await;
        assert_eq!(scene.received().body, b"hello");
    });
}

#[test]
fn request_that_arrives_bytewise_is_parsed() {
    in_both_classes("{}", async |scene| {
        // Each byte is a TLS record, so the proxy meets every boundary however TCP coalesces them.
        let mut client = scene.connect("https").await;
        let rest =
            "Transfer-Encoding: chunked\r\n\r\n2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\nX-Sum: 1\r\n\r\n";
        for byte in scene.head("POST", rest).bytes() {
            send(&mut client, [byte]).await;
            tokio::task::yield_now().await;
        }
        response(&mut client, "200").await;
        assert_eq!(scene.received().body, b"hello");
    });
}

/// nginx reads and discards the body. Announcing the end of the connection is correct too.
#[test]
fn refusal_before_the_body_does_not_lose_the_next_request() {
    in_both_classes("annotations: {auth-type: basic, auth-secret: users}", async |scene| {
        let post = |headers| encode(&scene.head("POST", headers), &generated_body(200_000), false);
        for _ in 0..10 {
            let mut client = scene.connect("http").await;
            send(&mut client, post("")).await;
            if response(&mut client, "401").await.field("Connection").as_deref() == Some("close") {
                client = scene.connect("http").await;
            }
            // sha:sesame
            send(&mut client, post("Authorization: Basic c2hhOnNlc2FtZQ==\r\n")).await;
            response(&mut client, "200").await;
        }
    });
}

#[test]
fn early_response_arrives_during_an_upload() {
    in_both_classes(TO_MANUAL_UNBUFFERED, async |scene| {
        let mut client = scene.connect("http").await;
        send(&mut client, scene.head("POST", "Content-Length: 50000000\r\n\r\nstart")).await;
        let (mut server, _) = scene.accept().await;
        receive(&mut server, b"start").await;
        send(&mut server, "HTTP/1.1 413 Too Large\r\nContent-Length: 4\r\n\r\nfull").await;
        assert_eq!(response(&mut client, "413").await.body, b"full");
        // The backend still waits for the body, so its connection cannot carry another request.
        drop(client);
        assert_closed(&mut server).await;
    });
}

#[test]
fn oversized_heads_are_refused() {
    in_both_classes("{}", async |scene| {
        let header = |size| Map::from([("X-Large".to_owned(), "a".repeat(size))]);
        let reply = Reply { headers: header(70_000), ..Reply::default() };
        let cases = [
            (Request { headers: header(7000), ..Request::default() }, &["200"][..]),
            (Request { headers: header(70_000), ..Request::default() }, &["431"]),
            (Request { url: Some("/a".repeat(35_000)), ..Request::default() }, &["414", "431"]),
            (Request { reply, ..Request::default() }, &["502"]),
        ];
        for (request, statuses) in cases {
            backend::prepare(&scene.site.namespace(), request.reply.clone(), Reply::default());
            let status = Call::new(&scene.site, request).send().await.status();
            assert!(statuses.contains(&status.as_str()), "{status}, expected {statuses:?}");
            let is_logged = |line: &Value| {
                line["client"] == scene.site.client()
                    && line["status"] == status.parse::<u64>().unwrap()
                    && (status == "200" || line["reason"].is_string())
            };
            assert!(
                eventually(async || scene.files.access_log().iter().any(is_logged)).await,
                "{status} is not logged"
            );
        }
    });
}

#[test]
fn aborted_upload_does_not_look_complete() {
    in_both_classes(TO_MANUAL_UNBUFFERED, async |scene| {
        let mut client = scene.connect("http").await;
        send(&mut client, scene.head("POST", "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")).await;
        let (mut server, _) = scene.accept().await;
        receive(&mut server, b"1\r\nx\r\n").await;
        drop(client);
        assert_closed(&mut server).await;
    });
}

#[test]
fn response_is_streamed_until_the_client_leaves() {
    in_both_classes(TO_MANUAL, async |scene| {
        let mut client = scene.connect("http").await;
        send(&mut client, scene.head("GET", "\r\n")).await;
        let (mut server, _) = scene.accept().await;
        send(&mut server, "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nfirst").await;
        let head = Message::read_response(&mut client, "HEAD").await.unwrap();
        assert_eq!(head.properties["status"], "200");
        receive(&mut client, b"first").await;
        send(&mut server, "second").await;
        receive(&mut client, b"second").await;
        drop(client);
        assert_closed(&mut server).await;
    });
}

#[test]
fn backend_connection_is_reused_unless_it_has_surplus_bytes() {
    in_both_classes(TO_MANUAL, async |scene| {
        let reply = |body| format!("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{body}");
        let (mut client, get) = (scene.connect("http").await, scene.head("GET", "\r\n"));
        send(&mut client, &get).await;
        let (mut server, _) = scene.accept().await;
        send(&mut server, reply("one")).await;
        assert_eq!(response(&mut client, "200").await.body, b"one");

        send(&mut client, &get).await;
        Message::read_request(&mut server).await.unwrap().expect("the connection is reused");
        send(&mut server, reply("two") + &reply("bad")).await;
        assert_eq!(response(&mut client, "200").await.body, b"two");

        send(&mut client, &get).await;
        let (mut fresh, _) = scene.accept().await;
        send(&mut fresh, reply("new")).await;
        assert_eq!(response(&mut client, "200").await.body, b"new");
    });
}

#[test]
fn a_backend_connection_with_a_login_stays_with_its_client() {
    const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    const CHALLENGE: &str =
        "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: NTLM\r\nContent-Length: 0\r\n\r\n";

    in_both_classes(TO_MANUAL_UNBUFFERED, async |scene| {
        let get = scene.head("GET", "\r\n");
        let login = scene.head("GET", "Authorization: NTLM YW5u\r\n\r\n");
        let mut ann = scene.connect("http").await;
        send(&mut ann, &get).await;
        let (mut server, _) = scene.accept().await;
        send(&mut server, CHALLENGE).await;
        response(&mut ann, "401").await;

        // A large body would otherwise go on another kind of connection.
        let upload = scene.head("POST", "Content-Length: 20000\r\n\r\n") + &"a".repeat(20_000);
        for request in [&login, &get, &upload] {
            send(&mut ann, request).await;
            Message::read_request(&mut server).await.unwrap().expect("the login is kept");
            send(&mut server, OK).await;
            response(&mut ann, "200").await;
        }

        // Credentials without a challenge bind a connection too.
        let mut bob = scene.connect("http").await;
        send(&mut bob, &login).await;
        let (mut fresh, _) = scene.accept().await;
        send(&mut fresh, OK).await;
        response(&mut bob, "200").await;
        drop(bob);
        assert_closed(&mut fresh).await;

        let mut stranger = scene.connect("http").await;
        send(&mut stranger, &get).await;
        let (mut shared, _) = scene.accept().await;
        send(&mut shared, OK).await;
        response(&mut stranger, "200").await;

        drop(ann);
        assert_closed(&mut server).await;
    });
}

#[test]
fn a_login_keeps_its_endpoint() {
    in_both_classes("paths: [Prefix / trio]", async |scene| {
        let mut client = scene.connect("http").await;
        let mut endpoints = BTreeSet::new();
        for rest in ["Authorization: Negotiate YW5u\r\n\r\n", "\r\n", "\r\n"] {
            send(&mut client, scene.head("GET", rest)).await;
            response(&mut client, "200").await;
            endpoints.insert(scene.received().field("endpoint").unwrap());
        }
        assert_eq!(endpoints.len(), 1, "{endpoints:?}");
    });
}

#[test]
fn persistent_sessions_stay_when_endpoints_are_added() {
    let row =
        "{paths: [Prefix / trio], annotations: {affinity: cookie, affinity-mode: persistent}}";
    in_both_classes(row, async |scene| assert_eq!(sessions_moved_by_scaling(scene).await, 0));
}

#[test]
fn balanced_sessions_spread_when_endpoints_are_added() {
    let row = "{paths: [Prefix / trio], annotations: {affinity: cookie, affinity-mode: balanced}}";
    in_both_classes(row, async |scene| {
        let moved = sessions_moved_by_scaling(scene).await;
        assert!((1..SESSIONS).contains(&moved), "{moved} of {SESSIONS} sessions moved");
    });
}

const SESSIONS: usize = 40;

/// Doubles the endpoints of `trio`, and returns how many sessions then reach another one.
async fn sessions_moved_by_scaling(scene: &Scene<'_>) -> usize {
    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        let (endpoint, response) = scene.get(Map::new()).await;
        let cookie = response.field("Set-Cookie").unwrap().split(';').next().unwrap().to_owned();
        sessions.push((endpoint, Map::from([("Cookie".to_owned(), cookie)])));
    }
    let mut added = scene.site.service("trio", &[(9, 8080), (10, 8080), (11, 8080)]);
    added.retain(|object| object["kind"] == "EndpointSlice");
    scene.files.apply(&format!("added-{}", scene.site.number), &added);
    let mut endpoints = BTreeSet::new();
    let has_grown = async || endpoints.insert(scene.get(Map::new()).await.0) && endpoints.len() > 3;
    assert!(eventually(has_grown).await, "the new endpoints get no sessions");
    let mut moved = 0;
    for (endpoint, cookie) in sessions {
        moved += usize::from(scene.get(cookie).await.0 != endpoint);
    }
    moved
}

struct Scene<'a> {
    site: Site,
    files: &'a Files,
    /// The endpoint of the Service `manual`.
    listener: &'a TcpListener,
}

/// Serves a row, given as YAML, and runs the test once for each class.
fn in_both_classes(row: &str, test: impl AsyncFn(&Scene<'_>)) {
    let row: Row = serde_saphyr::from_str(row).unwrap();
    let sites = [Site { number: 1, class: "nginx" }, Site { number: 2, class: "weft" }];
    isolated(async {
        let (files, listener) = (Files::new(), backend::listen(MANUAL, 16));
        for site in sites {
            files.apply(&site.namespace(), &site.objects(&row));
        }
        let proxy = Proxy::start(&files, &[]).await.unwrap();
        for site in sites {
            eprintln!("class {}", site.class);
            backend::prepare(&site.namespace(), Reply::default(), Reply::default());
            let scene = Scene { site, files: &files, listener: &listener };
            timeout(DEADLINE, test(&scene)).await.expect("the conversation stalled");
        }
        proxy.stop().await.unwrap();
    });
}

impl Scene<'_> {
    /// Returns the start of a request for `/`, followed by `rest`.
    fn head(&self, method: &str, rest: &str) -> String {
        let (host, row) = (self.site.host(), self.site.namespace());
        format!("{method} / HTTP/1.1\r\nHost: {host}\r\n{ROW_HEADER}: {row}\r\n{rest}")
    }

    async fn connect(&self, scheme: &str) -> BufReader<Box<dyn Stream>> {
        let request = Request {
            url: Some(format!("{scheme}://{}/", self.site.host())),
            ..Request::default()
        };
        BufReader::new(Call::new(&self.site, request).connect().await.unwrap().0)
    }

    /// Accepts a connection of the proxy, and reads the head of its request.
    async fn accept(&self) -> (BufReader<TcpStream>, Message) {
        let mut server = BufReader::new(self.listener.accept().await.unwrap().0);
        let head = Message::read_head(&mut server, ["method", "target", "version"]).await.unwrap();
        (server, head)
    }

    /// Returns the endpoint that served a request, and the response.
    async fn get(&self, headers: Map) -> (String, Message) {
        let mut outcome =
            Call::new(&self.site, Request { headers, ..Request::default() }).send().await;
        assert_eq!(outcome.status(), "200", "{outcome:?}");
        (self.received().field("endpoint").unwrap(), outcome.responses.remove(0))
    }

    fn received(&self) -> Message {
        backend::received(&self.site.namespace()).pop().expect("a backend got the request")
    }
}

async fn send(stream: &mut impl Stream, bytes: impl AsRef<[u8]>) {
    stream.write_all(bytes.as_ref()).await.unwrap();
    stream.flush().await.unwrap();
}

async fn receive(stream: &mut impl Stream, expected: &[u8]) {
    let mut bytes = vec![0; expected.len()];
    stream.read_exact(&mut bytes).await.unwrap();
    assert!(bytes == expected, "received {:.200}", String::from_utf8_lossy(&bytes));
}

async fn response(client: &mut BufReader<impl Stream>, status: &str) -> Message {
    let response = Message::read_response(client, "GET").await.unwrap();
    assert_eq!(response.properties["status"], status, "{response:?}");
    response
}

async fn assert_closed(stream: &mut impl Stream) {
    let result = stream.read_u8().await;
    assert!(result.is_err(), "the connection carries more data: {result:?}");
}
