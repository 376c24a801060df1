//! The addresses that clients are about to receive, for policy rules with domain names.

use std::fmt;
use std::iter;
use std::net::IpAddr;

use hickory_proto::rr::{Name, RData, Record};

use super::Resolver;
use crate::answer::Answer;
use crate::cluster::Found;
use crate::message::Request;
use crate::recursion::QueryName;
use crate::stats::Part;

/// Maximum number of CNAME records that are followed in one response.
const CHAIN_MAX: usize = 32;

/// A function that sees each response with addresses, and returns whether it may be sent.
pub(super) struct Recorder(Box<RecordFn>);

type RecordFn = dyn Fn(IpAddr, &Response<'_>) -> bool + Send + Sync;

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recorder")
    }
}

/// A response to a query for addresses.
#[derive(Debug, Clone, Copy)]
pub struct Response<'r> {
    resolver: &'r Resolver,
    request: &'r Request,
    answer: &'r Answer,
    part: Part,
}

impl Resolver {
    /// Passes each response with addresses to `record` before it is sent to the client. A response
    /// for which that returns `false` is withheld.
    #[must_use]
    pub fn with_recorder(
        mut self,
        record: impl Fn(IpAddr, &Response<'_>) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.recorder = Some(Recorder(Box::new(record)));
        self
    }

    /// Returns the response that consists of `answer`.
    pub fn response<'r>(
        &'r self,
        request: &'r Request,
        answer: &'r Answer,
        part: Part,
    ) -> Response<'r> {
        Response { resolver: self, request, answer, part }
    }
}

impl Response<'_> {
    /// Records the response for `client`, and returns whether it may be sent.
    #[must_use]
    pub fn record(&self, client: IpAddr) -> bool {
        let has_addresses = self.request.kind.is_ip_addr() && !self.answer.answers.is_empty();
        // A client's own servers must not choose what a policy allows.
        let is_trusted = self.part != Part::Forward || !self.resolver.may_have_own_servers(client);
        let recorder = self.resolver.recorder.as_ref().filter(|_| has_addresses && is_trusted);
        recorder.is_none_or(|Recorder(record)| record(client, self))
    }

    /// Returns the queried name as [policies see it](QueryName::text).
    pub fn name(&self) -> String {
        QueryName(&self.request.name).text()
    }

    /// Returns the addresses at the end of the CNAME chain, each with its TTL. Clients ignore the
    /// records of other names.
    pub fn addresses(&self) -> impl Iterator<Item = (IpAddr, u32)> {
        let last = self.chain().last();
        let own = self.answer.answers.iter().filter(move |record| {
            record.record_type() == self.request.kind
                && last.is_some_and(|last| is_of(record, last))
        });
        own.filter_map(|record| Some((record.data.ip_addr()?, record.ttl)))
    }

    /// Whether it comes entirely from the cluster's zones and static records.
    pub fn is_local(&self) -> bool {
        let is_foreign =
            |name| matches!(self.resolver.look_up(name, self.request.kind).0, Found::Foreign);
        self.part != Part::Forward && !self.chain().skip(1).any(is_foreign)
    }

    /// Returns the queried name and its aliases.
    fn chain(&self) -> impl Iterator<Item = &Name> {
        let target = |name: &&Name| {
            self.answer.answers.iter().find_map(|record| {
                let RData::CNAME(alias) = &record.data else { return None };
                is_of(record, name).then_some(&alias.0)
            })
        };
        iter::successors(Some(&self.request.name), target).take(CHAIN_MAX + 1)
    }
}

/// Compares the labels directly, which is much faster than comparing names.
fn is_of(record: &Record, name: &Name) -> bool {
    let (own, other) = (record.name.iter(), name.iter());
    own.len() == other.len() && own.zip(other).all(|(own, other)| own.eq_ignore_ascii_case(other))
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::{A, CNAME};

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn alias(from: &str, to: &str) -> Record {
        Record::from_rdata(name(from), 5, RData::CNAME(CNAME(name(to))))
    }

    fn address(of: &str, last: u8) -> Record {
        Record::from_rdata(name(of), last.into(), RData::A(A::new(192, 0, 2, last)))
    }

    fn read(query: Name, records: Vec<Record>, part: Part) -> (String, Vec<u32>, bool) {
        let resolver = crate::resolver(&conf::DnsConfig::default(), &[], 0);
        let request = Request { name: query, ..crate::question(".", "A").unwrap() };
        let answer = Answer::records(records);
        let response = resolver.response(&request, &answer, part);
        (response.name(), response.addresses().map(|(_, ttl)| ttl).collect(), response.is_local())
    }

    #[test]
    fn only_the_end_of_the_chain_counts() {
        let records = vec![
            address("edge.example.net.", 7),
            alias("cdn.example.net.", "Edge.example.net."),
            alias("www.example.org.", "cdn.example.net."),
            address("bank.example.com.", 8),
            address("cdn.example.net.", 9),
        ];
        let found = read(name("WWW.Example.org."), records, Part::Forward);
        assert_eq!(found, ("www.example.org".to_owned(), vec![7], false));
        let circle = vec![alias("a.org.", "b.org."), alias("b.org.", "a.org.")];
        assert_eq!(read(name("a.org."), circle, Part::Forward).1, [0; 0]);
    }

    #[test]
    fn the_answers_of_a_clients_own_servers_allow_nothing() {
        let plain = IpAddr::from([10, 244, 1, 2]);
        let choosy = IpAddr::from([10, 244, 1, 3]);
        let (sender, recorded) = std::sync::mpsc::channel();
        let resolver = crate::resolver(&conf::DnsConfig::default(), &[], 0);
        let resolver = resolver.with_recorder(move |client, _| sender.send(client).is_ok());
        resolver.set_own_servers([(choosy, crate::resolver::OwnServers::Unknown)].into());

        let request = crate::question("example.org.", "A").unwrap();
        let answer = Answer::records(vec![address("example.org.", 7)]);
        let is_recorded = |client, part| {
            assert!(resolver.response(&request, &answer, part).record(client));
            recorded.try_recv() == Ok(client)
        };

        assert!(is_recorded(plain, Part::Forward));
        assert!(is_recorded(choosy, Part::Cluster));
        assert!(!is_recorded(choosy, Part::Forward));
    }

    #[test]
    fn a_dot_inside_a_label_is_no_separator() {
        let query = Name::from_labels([&b"x.github"[..], b"com"]).unwrap();
        assert_eq!(read(query, Vec::new(), Part::Forward).0, "x?github.com");
    }

    #[test]
    fn a_chain_that_has_left_the_cluster_is_not_local() {
        let (first, last) = ("docs.shop.svc.cluster.local.", "db.shop.svc.cluster.local.");
        let direct = vec![alias(first, last), address(last, 1)];
        assert!(read(name(first), direct, Part::Cluster).2);
        let detour = vec![alias(first, "a.org."), alias("a.org.", last), address(last, 1)];
        assert!(!read(name(first), detour, Part::Cluster).2);
    }
}
