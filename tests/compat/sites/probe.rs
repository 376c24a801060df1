//! The probes between sites, written from the wire format.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use lab::Namespace;
use overlay::seal::ClusterKey;
use serde::Serialize;

use crate::bytes::{Reader, address, endpoint, option, varint};
use crate::support::{key, unhex};

const HEADER: [u8; 4] = [5, 0, 0, 0];
const BODY_LEN: usize = 192;

/// The time after which a datagram counts as lost.
const RETRY: Duration = Duration::from_millis(200);

/// The steps of an exchange.
pub(super) const ASK: u8 = 0;
pub(super) const ANSWER: u8 = 1;
pub(super) const CONFIRM: u8 = 2;

/// The roles of a node.
pub(super) const HIDDEN: u8 = 0;
pub(super) const RELAY: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Challenge {
    pub(super) cookie: [u8; 16],
    pub(super) sent_ms: u64,
}

impl Challenge {
    fn read(reader: &mut Reader<'_>) -> Self {
        Self { cookie: reader.take(16).try_into().unwrap(), sent_ms: reader.varint() }
    }

    fn encode(self) -> Vec<u8> {
        [self.cookie.to_vec(), varint(self.sent_ms)].concat()
    }
}

/// The fields in wire order.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Probe {
    pub(super) step: u8,
    pub(super) from: Ipv4Addr,
    pub(super) to: Option<Ipv4Addr>,
    pub(super) endpoint: Option<SocketAddrV4>,
    pub(super) challenge: Option<Challenge>,
    pub(super) echo: Option<Challenge>,
    pub(super) local: SocketAddrV4,
    pub(super) public: [Option<SocketAddrV4>; 2],
    pub(super) role: u8,
    pub(super) is_for_seed: bool,
    pub(super) punches: bool,
}

impl Probe {
    fn read(reader: &mut Reader<'_>) -> Self {
        Self {
            step: reader.byte(),
            from: reader.address(),
            to: reader.option(Reader::address),
            endpoint: reader.option(Reader::endpoint),
            challenge: reader.option(Challenge::read),
            echo: reader.option(Challenge::read),
            local: reader.endpoint(),
            public: [reader.option(Reader::endpoint), reader.option(Reader::endpoint)],
            role: reader.byte(),
            is_for_seed: reader.byte() == 1,
            punches: reader.byte() == 1,
        }
    }

    fn encode(&self) -> Vec<u8> {
        let fields = [
            vec![self.step],
            address(self.from),
            option(self.to.map(address)),
            option(self.endpoint.map(endpoint)),
            option(self.challenge.map(Challenge::encode)),
            option(self.echo.map(Challenge::encode)),
            endpoint(self.local),
            option(self.public[0].map(endpoint)),
            option(self.public[1].map(endpoint)),
            vec![self.role, self.is_for_seed.into(), self.punches.into()],
        ];
        fields.concat()
    }
}

/// The tunnel port of a node of the lab `compat` that has the key file of the fixtures.
pub(super) struct Port {
    socket: UdpSocket,
    pub(super) address: SocketAddrV4,
    cipher: LessSafeKey,
    key_id: Vec<u8>,
}

impl Port {
    pub(super) fn open(namespace: &Namespace, address: SocketAddrV4) -> Self {
        let socket = namespace.run(|| UdpSocket::bind(address)).unwrap().unwrap();
        socket.set_read_timeout(Some(RETRY)).unwrap();
        let secret = Salt::new(HKDF_SHA256, &[]).extract(&key(1));
        let derived = secret.expand(&[b"weft sites: probes", b"lab-compat"], &AES_256_GCM_SIV);
        let cipher = LessSafeKey::new(UnboundKey::from(derived.unwrap()));
        let key_id = unhex(&ClusterKey::from_bytes(key(1)).id().to_string());
        Self { socket, address, cipher, key_id }
    }

    pub(super) fn send(&self, datagram: &[u8], to: SocketAddrV4) {
        self.socket.send_to(datagram, to).unwrap();
    }

    /// Returns the first datagram that is `wanted`, unless the socket falls silent before.
    pub(super) fn receive(&self, wanted: impl Fn(&[u8]) -> bool) -> Result<Datagram, String> {
        let mut buffer = [0; 2048];
        loop {
            let (len, from) = self.socket.recv_from(&mut buffer).map_err(|why| why.to_string())?;
            if wanted(&buffer[..len]) {
                let from = from.to_string().parse().unwrap();
                return Ok(Datagram { from, bytes: buffer[..len].to_vec() });
            }
        }
    }

    pub(super) fn send_probe(&self, probe: &Probe, to: SocketAddrV4) {
        let mut body = probe.encode();
        body.resize(BODY_LEN, 0);
        let nonce = [7; 12];
        let unique = Nonce::assume_unique_for_key(nonce);
        self.cipher.seal_in_place_append_tag(unique, Aad::empty(), &mut body).unwrap();
        self.send(&[&HEADER[..], &self.key_id, &nonce, &body].concat(), to);
    }

    /// Returns the next probe of this step, with its source.
    pub(super) fn receive_probe(&self, step: u8) -> Result<(Probe, SocketAddrV4), String> {
        loop {
            let Datagram { from, bytes } = self.receive(|bytes| bytes.starts_with(&HEADER))?;
            let mut datagram = Reader(&bytes[HEADER.len()..]);
            assert_eq!(datagram.take(self.key_id.len()), self.key_id);
            let nonce = Nonce::try_assume_unique_for_key(datagram.take(12)).unwrap();
            let mut sealed = datagram.0.to_vec();
            let body = self.cipher.open_in_place(nonce, Aad::empty(), &mut sealed).unwrap();
            assert_eq!(body.len(), BODY_LEN);

            let probe = Probe::read(&mut Reader(body));
            if probe.step == step {
                return Ok((probe, from));
            }
        }
    }
}

pub(super) struct Datagram {
    pub(super) from: SocketAddrV4,
    pub(super) bytes: Vec<u8>,
}
