//! A pod, a node or the external host: its sockets, commands and program.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};

use crate::connection::parse;
use crate::{Error, Lab, Result, Tap};

/// How long a socket waits to connect or to read, unless the test says otherwise.
const TIMEOUT: Duration = Duration::from_secs(10);

const BACKLOG: i32 = 128;

/// A place in a lab.
#[derive(Debug, Clone)]
pub struct Place<'a> {
    lab: &'a Lab,
    name: String,
    addresses: Vec<IpAddr>,
}

impl<'a> Place<'a> {
    pub(crate) fn new(lab: &'a Lab, name: &str, addresses: Vec<IpAddr>) -> Self {
        Self { lab, name: name.to_owned(), addresses }
    }

    /// Returns its addresses, that of IPv4 first.
    pub fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// Opens an ordinary, raw or packet socket here.
    pub fn socket(&self, domain: Domain, kind: Type, protocol: Option<Protocol>) -> Result<Socket> {
        let request = json!({
            "op": "socket",
            "place": self.name,
            "domain": i32::from(domain),
            "type": i32::from(kind),
            "protocol": protocol.map_or(0, i32::from),
        });
        self.lab.connection.request(&request)?.take_socket()
    }

    /// Connects to `NAME:PORT`, where the name is that of a place or a Service, or an address.
    pub fn connect(&self, target: &str) -> Result<TcpStream> {
        let address = self.resolve(target)?;
        let socket = self.socket(Domain::for_address(address), Type::STREAM, None)?;
        socket.connect_timeout(&address.into(), TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket.into())
    }

    /// The same for UDP.
    pub fn connect_udp(&self, target: &str) -> Result<UdpSocket> {
        let address = self.resolve(target)?;
        let socket = self.socket(Domain::for_address(address), Type::DGRAM, None)?;
        socket.connect(&address.into())?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket.into())
    }

    /// Listens on a TCP port of all its addresses.
    pub fn listen(&self, port: u16) -> Result<TcpListener> {
        let socket = self.bind(Type::STREAM, port)?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    }

    /// The same for UDP.
    pub fn listen_udp(&self, port: u16) -> Result<UdpSocket> {
        let socket = self.bind(Type::DGRAM, port)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket.into())
    }

    /// Returns a local address that leads to this TCP port. No fault affects it.
    pub fn forward(&self, port: u16) -> Result<SocketAddr> {
        let request = json!({ "op": "forward", "place": self.name, "port": port });
        parse(&self.lab.connection.call(&request)?)
    }

    /// Watches the frames of `eth0` from now on, and injects others.
    pub fn tap(&self) -> Result<Tap<'a>> {
        self.tap_on("eth0")
    }

    /// The same for the interface in a segment.
    pub fn tap_on(&self, interface: &str) -> Result<Tap<'a>> {
        Tap::open(self.lab, &self.name, interface, false)
    }

    /// Like [`Self::tap`], while the kernel here sends nothing. The test then plays its part.
    pub fn exclusive_tap(&self) -> Result<Tap<'a>> {
        Tap::open(self.lab, &self.name, "eth0", true)
    }

    /// Returns a command that runs here.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.lab.weft();
        command.args(["lab", "exec", &self.name, "--"]).arg(program);
        command
    }

    /// Kills all processes of a pod, or the daemon of a node.
    pub fn kill(&self) -> Result<()> {
        self.control("kill")
    }

    /// The same with SIGTERM.
    pub fn stop(&self) -> Result<()> {
        self.control("stop")
    }

    /// Starts it again with the same address and data, and waits until it is ready.
    pub fn start(&self) -> Result<()> {
        self.control("start")
    }

    /// Freezes the processes of a pod.
    pub fn pause(&self) -> Result<()> {
        self.control("pause")
    }

    /// Lets them go on.
    pub fn resume(&self) -> Result<()> {
        self.control("resume")
    }

    /// Returns what a pod's program has as `$WEFT_DATA`.
    pub fn data_dir(&self) -> PathBuf {
        self.lab.dir().join(format!("programs/{}.data", self.name))
    }

    /// Returns the output of a pod's program.
    pub fn logs(&self) -> Result<String> {
        let log = std::fs::read(self.data_dir().with_extension("log"))?;
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    fn control(&self, action: &str) -> Result<()> {
        let request = json!({ "op": "control", "place": self.name, "action": action });
        self.lab.connection.call(&request).map(drop)
    }

    fn bind(&self, kind: Type, port: u16) -> Result<Socket> {
        let has_ipv6 = self.addresses.iter().any(IpAddr::is_ipv6);
        let any =
            if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let address = SocketAddr::new(any, port);

        let socket = self.socket(Domain::for_address(address), kind, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        Ok(socket)
    }

    fn resolve(&self, target: &str) -> Result<SocketAddr> {
        let invalid = || Error::Lab(format!("expected NAME:PORT, not {target:?}"));
        let (name, port) = target.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse().map_err(|_| invalid())?;

        let addresses = self.lab.resolve(name.trim_matches(['[', ']']))?;
        Ok(SocketAddr::new(*addresses.first().ok_or_else(invalid)?, port))
    }
}
