//! The cache of upstream responses. No I/O; the caller supplies the time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use share::{Ledger, Ticket};

use super::answer::{Answer, Reply};

/// Size of one unit of capacity, in bytes. A larger answer counts as several entries.
const ENTRY_BYTES: usize = 1024;

/// Upper limit on TTLs, both in the cache and in responses.
const TTL_MAX_S: u32 = 3600;

/// Upper limit on negative caching. RFC 2308 §5 suggests one to three hours, which would hide newly
/// created names for too long.
const NEGATIVE_TTL_MAX_S: u32 = 30;

/// The TTL given to stale answers (RFC 8767 §4).
const STALE_TTL_S: u32 = 30;

/// An entry with this many hits is prefetched during the last tenth of its TTL.
const PREFETCH_HITS: u32 = 3;

/// The cache key of a query.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Key {
    /// The name, compared case-insensitively.
    pub name: Name,
    /// The record type.
    pub kind: RecordType,
    /// The DNSSEC DO and CD bits.
    pub dnssec: (bool, bool),
}

/// The result of a cache lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hit {
    /// An unexpired answer.
    Fresh {
        /// The answer, with its remaining TTLs.
        answer: Answer,
        /// Whether the caller should prefetch it.
        renew: bool,
    },
    /// An expired answer, to be served if no upstream responds (RFC 8767).
    Stale(Answer),
    /// No usable entry.
    Miss,
}

/// A cache that is bounded in entries and bytes. An entry is charged to the client that caused it,
/// and the least recently used entry of the heaviest client is evicted first.
#[derive(Debug)]
pub struct Cache {
    entries: HashMap<Key, Entry>,
    usage: Ledger<Key>,
    capacity: usize,
    stale: Duration,
}

#[derive(Debug)]
struct Entry {
    /// The answer in wire format. Decoded records can be many times larger.
    encoded: Box<[u8]>,
    ticket: Ticket,
    authentic: bool,
    stored: Instant,
    ttl: Duration,
    hits: u32,
    renewing: bool,
}

impl Cache {
    /// Creates a cache of `capacity` answers (0 disables it). Expired answers remain available for
    /// `stale`.
    pub fn new(capacity: usize, stale: Duration) -> Self {
        Self { entries: HashMap::new(), usage: Ledger::default(), capacity, stale }
    }

    /// Looks up a query.
    pub fn get(&mut self, key: &Key, now: Instant) -> Hit {
        self.get_with_ad(key, now).0
    }

    /// Like [`Self::get`], and also returns the AD bit. A stale answer never has it, because its
    /// signatures may have expired.
    pub(crate) fn get_with_ad(&mut self, key: &Key, now: Instant) -> (Hit, bool) {
        let Some(entry) = self.entries.get_mut(key) else { return (Hit::Miss, false) };
        let age = now.saturating_duration_since(entry.stored);
        let Some(answer) = decode(&entry.encoded).filter(|_| age < entry.ttl + self.stale) else {
            self.remove(key);
            return (Hit::Miss, false);
        };
        if let Some(key) = self.usage.remove(entry.ticket) {
            entry.ticket = self.usage.push(entry.ticket.client, weight(&entry.encoded), key);
        }
        if age >= entry.ttl {
            return (Hit::Stale(with_ttls(answer, |_| STALE_TTL_S)), false);
        }
        entry.hits = entry.hits.saturating_add(1);
        let renew = entry.hits >= PREFETCH_HITS
            && !entry.renewing
            && entry.ttl.saturating_sub(age) < entry.ttl / 10;
        entry.renewing |= renew;
        let aged = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        let answer = with_ttls(answer, |ttl| ttl.saturating_sub(aged));
        (Hit::Fresh { answer, renew }, entry.authentic)
    }

    /// Stores an answer if it is cacheable. Failures are not: clients retry them immediately, and
    /// the retry must reach an upstream.
    pub fn put(&mut self, key: Key, answer: &Answer, now: Instant) {
        self.put_for(IpAddr::from([0; 4]), key, &answer.clone().into(), now);
    }

    /// Like [`Self::put`], with the AD bit and the client that the entry is charged to.
    pub(crate) fn put_for(&mut self, client: IpAddr, key: Key, reply: &Reply, now: Instant) {
        if ![ResponseCode::NoError, ResponseCode::NXDomain].contains(&reply.answer.rcode) {
            return;
        }
        // The previous answer is outdated and must not be served as a stale one.
        self.remove(&key);
        let answer = capped(&reply.answer, key.kind);
        let ttl = lifetime(&answer, key.kind);
        let fits = |encoded: &[u8]| !ttl.is_zero() && weight(encoded) <= self.capacity;
        let Some(encoded) = encode(answer).filter(|encoded| fits(encoded)) else { return };
        let (ticket, authentic) =
            (self.usage.push(client, weight(&encoded), key.clone()), reply.authentic);
        let entry =
            Entry { encoded, ticket, authentic, stored: now, ttl, hits: 0, renewing: false };
        self.entries.insert(key, entry);
        while self.usage.total() > self.capacity
            && let Some(evicted) = self.usage.pop_heaviest()
        {
            self.entries.remove(&evicted);
        }
    }

    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            self.usage.remove(entry.ticket);
        }
    }

    /// Whether the cache is enabled and has no fresh answer for `key`. Does not count as a hit.
    pub(crate) fn lacks(&self, key: &Key, now: Instant) -> bool {
        let expired = |entry: &Entry| now.saturating_duration_since(entry.stored) >= entry.ttl;
        self.capacity > 0 && self.entries.get(key).is_none_or(expired)
    }

    /// Returns the number of cached answers.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn weight(encoded: &[u8]) -> usize {
    encoded.len().div_ceil(ENTRY_BYTES)
}

/// Returns `None` if the answer does not fit into a message.
fn encode(answer: Answer) -> Option<Box<[u8]>> {
    /// The TC bit in the third byte of the header.
    const TRUNCATED: u8 = 0x02;
    let mut message = Message::new(0, MessageType::Response, OpCode::Query);
    message.metadata.response_code = answer.rcode;
    message.metadata.authoritative = answer.authoritative;
    message.answers = answer.answers;
    message.authorities = answer.authorities;
    message.additionals = answer.additionals;
    let bytes = message.to_vec().ok()?;
    (bytes.get(2)? & TRUNCATED == 0).then(|| bytes.into())
}

fn decode(encoded: &[u8]) -> Option<Answer> {
    let message = Message::from_vec(encoded).ok()?;
    Some(Answer {
        rcode: message.metadata.response_code,
        authoritative: message.metadata.authoritative,
        answers: message.answers,
        authorities: message.authorities,
        additionals: message.additionals,
    })
}

/// Limits the TTLs of an answer to a query of type `kind`, so that clients do not cache it for
/// longer than this server would.
pub(crate) fn capped(answer: &Answer, kind: RecordType) -> Answer {
    let mut answer = with_ttls(answer.clone(), |ttl| ttl.min(TTL_MAX_S));
    if is_negative(&answer, kind) {
        let limit =
            answer.authorities.iter().filter_map(negative_ttl).fold(NEGATIVE_TTL_MAX_S, u32::min);
        for record in &mut answer.authorities {
            record.ttl = record.ttl.min(limit);
        }
    }
    answer
}

/// Whether the answer is NXDOMAIN or NODATA, possibly at the end of a CNAME chain.
pub(crate) fn is_negative(answer: &Answer, kind: RecordType) -> bool {
    let wanted = |record: &Record| kind == RecordType::ANY || record.record_type() == kind;
    !answer.exists() || !answer.answers.iter().any(wanted)
}

/// Returns the negative caching TTL that a SOA record specifies.
fn negative_ttl(record: &Record) -> Option<u32> {
    let RData::SOA(soa) = &record.data else { return None };
    Some(soa.minimum.min(record.ttl))
}

/// Returns how long a [`capped`] answer stays fresh.
fn lifetime(answer: &Answer, kind: RecordType) -> Duration {
    let limit = match is_negative(answer, kind) {
        // A negative answer without a SOA must not be cached (RFC 2308 §5).
        true => answer.authorities.iter().find_map(negative_ttl).unwrap_or(0),
        false => TTL_MAX_S,
    };
    Duration::from_secs(answer.answers.iter().map(|record| record.ttl).fold(limit, u32::min).into())
}

fn with_ttls(mut answer: Answer, change: impl Fn(u32) -> u32) -> Answer {
    let sections: [&mut Vec<Record>; 3] =
        [&mut answer.answers, &mut answer.authorities, &mut answer.additionals];
    for record in sections.into_iter().flatten() {
        record.ttl = change(record.ttl);
    }
    answer
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hickory_proto::rr::rdata::{A, CNAME};

    use super::super::answer::soa;
    use super::*;

    fn key(name: &str) -> Key {
        Key { name: Name::from_ascii(name).unwrap(), kind: RecordType::A, dnssec: (false, false) }
    }

    fn answer(ttl: u32) -> Answer {
        let name = Name::from_ascii("example.org.").unwrap();
        let data = RData::A(A(Ipv4Addr::new(192, 0, 2, 1)));
        let record = Record::from_rdata(name, ttl, data);
        Answer { authoritative: false, ..Answer::records(vec![record]) }
    }

    fn negative(ttl: u32) -> Answer {
        Answer::negative(ResponseCode::NXDomain, soa(&Name::from_ascii("org.").unwrap(), ttl))
    }

    fn seconds(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    #[test]
    fn answer_ages_then_goes_stale_then_expires() {
        let start = Instant::now();
        let mut cache = Cache::new(10, seconds(3600));
        cache.put(key("example.org."), &answer(60), start);
        let hit = cache.get(&key("EXAMPLE.org."), start + seconds(20));
        assert_eq!(hit, Hit::Fresh { answer: answer(40), renew: false });
        let hit = cache.get(&key("example.org."), start + seconds(60));
        assert_eq!(hit, Hit::Stale(answer(30)));
        assert_eq!(cache.get(&key("example.org."), start + seconds(3660)), Hit::Miss);
        assert!(cache.is_empty());
    }

    #[test]
    fn negative_ttl_is_capped_and_requires_soa() {
        let start = Instant::now();
        let mut cache = Cache::new(10, Duration::ZERO);
        cache.put(key("new.org."), &negative(86_400), start);
        assert!(matches!(cache.get(&key("new.org."), start + seconds(29)), Hit::Fresh { .. }));
        assert_eq!(cache.get(&key("new.org."), start + seconds(30)), Hit::Miss);
        let bare = Answer { authorities: Vec::new(), ..negative(60) };
        cache.put(key("bare.org."), &bare, start);
        assert_eq!(cache.get(&key("bare.org."), start), Hit::Miss);
    }

    #[test]
    fn returned_ttls_are_capped() {
        let start = Instant::now();
        let mut cache = Cache::new(10, Duration::ZERO);
        cache.put(key("example.org."), &answer(604_800), start);
        let hit = cache.get(&key("example.org."), start + seconds(10));
        assert_eq!(hit, Hit::Fresh { answer: answer(3590), renew: false });
        cache.put(key("new.org."), &negative(86_400), start);
        let hit = cache.get(&key("new.org."), start + seconds(10));
        let Hit::Fresh { answer, .. } = hit else { panic!("{hit:?}") };
        assert_eq!(answer.authorities[0].ttl, 20);
    }

    /// Global load balancers send such answers while all their backends are down.
    #[test]
    fn cname_without_final_record_is_negative() {
        let start = Instant::now();
        let mut cache = Cache::new(10, Duration::ZERO);
        let alias = |ttl| {
            let target = RData::CNAME(CNAME(key("lb.org.").name));
            Answer::records(vec![Record::from_rdata(key("www.org.").name, ttl, target)])
        };
        let with_soa = |ttl| Answer { authorities: negative(600).authorities, ..alias(ttl) };
        for (answer, fresh_for) in [(alias(900), 0), (with_soa(900), 30), (with_soa(5), 5)] {
            cache.put(key("www.org."), &answer, start);
            let is_fresh =
                |age: &u64| cache.get(&key("www.org."), start + seconds(*age)) != Hit::Miss;
            assert_eq!((0..1000).take_while(is_fresh).count(), fresh_for);
        }
    }

    #[test]
    fn uncacheable_answer_evicts_its_predecessor() {
        let start = Instant::now();
        let mut cache = Cache::new(10, seconds(60));
        cache.put(key("example.org."), &answer(1), start);
        cache.put(key("example.org."), &answer(0), start + seconds(2));
        assert_eq!(cache.get(&key("example.org."), start + seconds(3)), Hit::Miss);
    }

    #[test]
    fn popular_entry_is_prefetched_once() {
        let start = Instant::now();
        let mut cache = Cache::new(10, Duration::ZERO);
        cache.put(key("example.org."), &answer(100), start);
        let mut renew = |at| {
            let hit = cache.get(&key("example.org."), start + seconds(at));
            let Hit::Fresh { renew, .. } = hit else { panic!("{hit:?}") };
            renew
        };
        assert!(!renew(1) && !renew(2) && !renew(80));
        assert!(renew(95));
        assert!(!renew(96), "prefetch already started");
    }

    #[test]
    fn servfail_keeps_stale_entry_and_eviction_is_lru() {
        let start = Instant::now();
        let mut cache = Cache::new(2, seconds(60));
        cache.put(key("example.org."), &answer(1), start);
        cache.put(
            key("example.org."),
            &Answer::failure(ResponseCode::ServFail),
            start + seconds(5),
        );
        assert!(matches!(cache.get(&key("example.org."), start + seconds(5)), Hit::Stale(_)));
        cache.put(key("b.org."), &answer(60), start);
        cache.put(key("c.org."), &answer(60), start);
        assert_eq!(cache.get(&key("example.org."), start), Hit::Miss);
        assert_eq!(cache.len(), 2);
        let mut none = Cache::new(0, Duration::ZERO);
        none.put(key("a."), &answer(60), start);
        assert_eq!(none.get(&key("a."), start), Hit::Miss);
    }

    #[test]
    fn large_answers_of_a_busy_client_evict_only_its_own() {
        let (now, mut cache) = (Instant::now(), Cache::new(100, Duration::ZERO));
        let (quiet, busy) = (IpAddr::from([10, 244, 1, 2]), IpAddr::from([10, 244, 1, 3]));
        cache.put_for(quiet, key("quiet.org."), &answer(60).into(), now);
        let large =
            Answer { answers: vec![answer(60).answers.remove(0); 500], ..answer(60) }.into();
        for n in 0..100 {
            cache.put_for(busy, key(&format!("n{n}.org.")), &large, now);
        }
        let bytes: usize = cache.entries.values().map(|entry| entry.encoded.len()).sum();
        assert!(bytes <= 100 * ENTRY_BYTES, "{bytes}");
        for name in ["quiet.org.", "n99.org."] {
            assert!(matches!(cache.get(&key(name), now), Hit::Fresh { .. }), "{name}");
        }
    }
}
