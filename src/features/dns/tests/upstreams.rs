//! Tests against upstreams that lose packets, fail or deviate from the protocol.

use hickory_proto::op::Edns;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;

const DOCS: &str = "docs.example.org.";
const FOUND: &str = "NOERROR 192.0.2.3";

/// Starts an upstream that answers TCP like [`example_org`]. For UDP, `script` gets the packet's
/// number, the request and the correct response, and returns the datagram to send.
async fn scripted(
    script: impl Fn(usize, &Message, Message) -> Option<Vec<u8>> + Send + 'static,
) -> SocketAddr {
    let (at, socket, listener) = bind_both().await;
    tokio::spawn(async move {
        let mut buffer = [0; 2048];
        for number in 0..usize::MAX {
            let (len, client) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..len]).unwrap();
            if let Some(bytes) = script(number, &request, respond(&buffer[..len], example_org)) {
                socket.send_to(&bytes, client).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let response = respond(&read_frame(&mut stream).await, example_org);
            write_frame(&mut stream, &response).await;
        }
    });
    at
}

async fn read_frame(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = vec![0; usize::from(stream.read_u16().await.unwrap())];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

async fn write_frame(stream: &mut TcpStream, message: &Message) {
    let bytes = message.to_vec().unwrap();
    stream.write_u16(u16::try_from(bytes.len()).unwrap()).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
}

fn forwarding_to(servers: &[SocketAddr]) -> Arc<Resolver> {
    let resolver = resolver();
    resolver.set_upstreams(vec![(Name::root(), servers.to_vec())], Vec::new());
    resolver
}

/// Encodes an error response that consists of a header only.
fn bare_error(request: &Message, code: ResponseCode) -> Option<Vec<u8>> {
    Message::error_msg(request.metadata.id, OpCode::Query, code).to_vec().ok()
}

fn query(id: u16, of: &str) -> Message {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(name(of), RecordType::A));
    message
}

/// Serves `resolver` on a loopback address until the returned sender is dropped.
fn listen(resolver: &Arc<Resolver>, last: u8) -> (SocketAddr, watch::Sender<bool>) {
    let at = SocketAddr::from(([127, 53, 2, last], 5300));
    let (stop, stopped) = watch::channel(false);
    crate::server::serve(at, &mut crate::ReservedSockets::default(), resolver, &stopped).unwrap();
    (at, stop)
}

#[tokio::test]
async fn lost_packets_are_retransmitted() {
    let lossy = scripted(|number, _, good| good.to_vec().ok().filter(|_| number >= 2)).await;
    assert_eq!(shown(&forwarding_to(&[lossy]), DOCS, CLIENT).await, FOUND);
}

#[tokio::test]
async fn third_upstream_answers_before_musl_retries() {
    let (first, second) = (scripted(|_, _, _| None).await, scripted(|_, _, _| None).await);
    let resolver = forwarding_to(&[first, second, Fake::start(example_org).await.at]);
    let began = Instant::now();
    assert_eq!(shown(&resolver, DOCS, CLIENT).await, FOUND);
    assert!(began.elapsed() < Duration::from_millis(2500), "{:?}", began.elapsed());
    assert_eq!(shown(&resolver, "none.example.org.", CLIENT).await, "NXDOMAIN");
    let healthy: Vec<_> = resolver.upstreams().iter().map(|server| server.healthy).collect();
    assert_eq!(healthy, [false, false, true]);
}

#[tokio::test]
async fn a_later_negative_answer_waits_for_a_slow_upstream() {
    let negatives: [Responder; 2] = [|_| Err(ResponseCode::NXDomain), |_| Ok(Vec::new())];
    for negative in negatives {
        // The third transmission leaves after the next server has been asked.
        let slow = scripted(|number, _, good| good.to_vec().ok().filter(|_| number >= 2)).await;
        let public = Fake::start(negative).await;
        assert_eq!(shown(&forwarding_to(&[slow, public.at]), DOCS, CLIENT).await, FOUND);
    }
}

#[tokio::test]
async fn a_later_negative_answer_waits_for_an_upstream_that_backs_off() {
    let internal = Fake::start(example_org).await;
    let public = Fake::start(|_| Err(ResponseCode::NXDomain)).await;
    let resolver = forwarding_to(&[internal.at, public.at]);
    for number in 0..10 {
        let slow = name(&format!("slow{number}."));
        lock(&resolver.upstreams).failed_for(internal.at, &slow, Fault::Overtaken, Instant::now());
    }

    assert_eq!(shown(&resolver, DOCS, CLIENT).await, FOUND);
    assert_eq!(public.asked(), 1);
}

#[tokio::test]
async fn a_silent_upstream_delays_negative_answers_only_until_it_counts_as_down() {
    let silent = scripted(|_, _, _| None).await;
    let resolver = forwarding_to(&[silent, Fake::start(example_org).await.at]);
    let ttl_of = async |of| {
        let (answer, _) = resolver.answer(&ask(of), CLIENT).await;
        assert_eq!(answer.rcode, ResponseCode::NXDomain, "{of}");
        answer.authorities[0].ttl
    };

    assert_eq!(tokio::join!(ttl_of("one.example.org."), ttl_of("two.example.org.")), (0, 0));
    assert_eq!(resolver.cached(), 0);
    assert_eq!(ttl_of("three.example.org.").await, 30);
}

#[tokio::test]
async fn client_retry_after_servfail_reaches_the_upstream() {
    let flaky = scripted(|number, _, mut response| {
        if number == 0 {
            response.metadata.response_code = ResponseCode::ServFail;
        }
        response.to_vec().ok()
    });
    let resolver = forwarding_to(&[flaky.await]);
    assert_eq!(shown(&resolver, DOCS, CLIENT).await, "SERVFAIL");
    assert_eq!(shown(&resolver, DOCS, CLIENT).await, FOUND);
}

#[tokio::test]
async fn one_broken_name_does_not_demote_an_upstream() {
    let resolver = forwarding_to(&[Fake::start(example_org).await.at]);
    for kind in [RecordType::A, RecordType::AAAA].repeat(5) {
        let (answer, _) =
            resolver.answer(&Request { kind, ..ask("broken.example.org.") }, CLIENT).await;
        assert_eq!(answer.rcode, ResponseCode::ServFail);
        assert!(resolver.upstreams()[0].healthy);
    }
}

#[tokio::test]
async fn query_is_repeated_without_edns() {
    for code in [ResponseCode::FormErr, ResponseCode::NotImp] {
        for with_question in [true, false] {
            let old = scripted(move |_, request, mut response| {
                if request.edns.is_some() {
                    if !with_question {
                        return bare_error(request, code);
                    }
                    response.answers.clear();
                    response.metadata.response_code = code;
                }
                response.to_vec().ok()
            });
            let result = shown(&forwarding_to(&[old.await]), DOCS, CLIENT).await;
            assert_eq!(result, FOUND, "{code}, with question: {with_question}");
        }
    }
}

#[tokio::test]
async fn refusal_without_question_fails_over_without_retransmission() {
    let refusing = scripted(|number, request, _| {
        bare_error(request, ResponseCode::Refused).filter(|_| number == 0)
    });
    let refusing = refusing.await;
    let question = key(&name(DOCS), &ask(DOCS));
    let mut faults = Vec::new();
    let good = Fake::start(example_org).await.at;
    let servers = [refusing, good].into_iter().collect();
    let result = failover::ask(&Sockets::Host, servers, &question, |at, fault| {
        faults.push((at, fault));
    })
    .await;
    assert_eq!((result.unwrap().0, faults), (good, vec![(refusing, Fault::Error)]));
}

#[tokio::test]
async fn nxdomain_without_question_is_ignored() {
    let server = scripted(|number, request, good| match number {
        0 => bare_error(request, ResponseCode::NXDomain),
        _ => good.to_vec().ok(),
    });
    assert_eq!(shown(&forwarding_to(&[server.await]), DOCS, CLIENT).await, FOUND);
}

#[tokio::test]
async fn response_cut_inside_a_record_is_retried_over_tcp() {
    for truncation in [true, false] {
        let server = scripted(move |_, _, mut response| {
            response.metadata.truncation = truncation;
            Some(response.to_vec().unwrap()[..509].to_vec())
        });
        let resolver = forwarding_to(&[server.await]);
        let (answer, _) = resolver.answer(&ask("many.example.org."), CLIENT).await;
        assert_eq!(answer.answers.len(), 60, "TC: {truncation}");
    }
}

#[tokio::test]
async fn oversized_datagram_is_retried_over_tcp() {
    let server = scripted(|_, _, mut response| {
        response.answers = vec![response.answers[0].clone(); 400];
        response.to_vec().ok()
    });
    assert_eq!(shown(&forwarding_to(&[server.await]), DOCS, CLIENT).await, FOUND);
}

#[tokio::test]
async fn first_response_has_capped_ttls() {
    let server = scripted(|_, _, mut response| {
        response.answers.iter_mut().for_each(|record| record.ttl = 604_800);
        response.to_vec().ok()
    });
    let resolver = forwarding_to(&[server.await]);
    assert_eq!(resolver.answer(&ask(DOCS), CLIENT).await.0.answers[0].ttl, 3600);
    let (negative, _) = resolver.answer(&ask("none.example.org."), CLIENT).await;
    assert_eq!(negative.authorities[0].ttl, 30);
}

#[tokio::test]
async fn answer_with_checking_disabled_is_not_served_to_other_clients() {
    let validating = scripted(|_, request, bogus| match request.metadata.checking_disabled {
        true => bogus.to_vec().ok(),
        false => bare_error(request, ResponseCode::ServFail),
    });
    let resolver = forwarding_to(&[validating.await]);
    let (answer, _) =
        resolver.answer(&Request { checking_disabled: true, ..ask(DOCS) }, CLIENT).await;
    assert_eq!(answer.answers.len(), 1);
    assert_eq!(shown(&resolver, DOCS, CLIENT).await, "SERVFAIL");
}

#[tokio::test(flavor = "multi_thread")]
async fn ad_bit_reaches_clients_that_request_it() {
    let validating = scripted(|_, request, mut response| {
        let signed = request.queries[0].name != name("www.example.org.");
        response.metadata.authentic_data = signed && request.metadata.authentic_data;
        response.to_vec().ok()
    });
    let (at, _stop) = listen(&forwarding_to(&[validating.await]), 1);
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut stream = TcpStream::connect(at).await.unwrap();
    for (of, ad, dnssec_ok, expected) in [
        // A client without the bit fills the cache for one with it.
        (DOCS, false, false, false),
        (DOCS, true, false, true),
        (DOCS, false, false, false),
        (DOCS, false, true, true),
        ("none.example.org.", true, false, true),
        ("www.example.org.", true, true, false),
        ("docs.default.svc.cluster.local.", true, true, false),
    ] {
        let mut request = query(1, of);
        request.metadata.authentic_data = ad;
        let mut edns = Edns::new();
        edns.set_dnssec_ok(dnssec_ok);
        request.set_edns(edns);
        socket.send_to(&request.to_vec().unwrap(), at).await.unwrap();
        let mut buffer = [0; 512];
        let len = socket.recv(&mut buffer).await.unwrap();
        write_frame(&mut stream, &request).await;
        for bytes in [&buffer[..len], &read_frame(&mut stream).await[..]] {
            let authentic = Message::from_vec(bytes).unwrap().metadata.authentic_data;
            assert_eq!(authentic, expected, "{of}, AD: {ad}, DO: {dnssec_ok}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_queries_are_concurrent_up_to_the_limit() {
    let (at, _stop) = listen(&forwarding_to(&[scripted(|_, _, _| None).await]), 2);
    let first_is_local = async |slow: u16| {
        let mut stream = TcpStream::connect(at).await.unwrap();
        for id in 0..slow {
            write_frame(&mut stream, &query(id, DOCS)).await;
        }
        write_frame(&mut stream, &query(slow, "dns-version.cluster.local.")).await;
        // Closing the sending side does not cancel the responses.
        stream.shutdown().await.unwrap();
        let mut ids = Vec::new();
        for _ in 0..=slow {
            ids.push(Message::from_vec(&read_frame(&mut stream).await).unwrap().metadata.id);
        }
        ids[0] == slow
    };
    let results = timeout(Duration::from_secs(30), async {
        tokio::join!(first_is_local(15), first_is_local(16))
    });
    assert_eq!(results.await.unwrap(), (true, false));
}
