//! A BGP peer on the lab's router, which keeps sessions and ignores their routes.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use weft::bgp::{Local, Session};
use weft::lab::Namespace;

/// The nodes' settings. The kernel table shows what they announce.
pub(super) const CONFIG: &str = "[bgp]\nasn = 64512\nrouters = [\"192.168.77.254 as 65001\"]\nhold_time_s = 6\nkernel_table = 100\n";

pub(super) fn start(router: &Namespace) {
    let listener = router.run(|| TcpListener::bind("0.0.0.0:179")).unwrap().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            thread::spawn(move || keep_session(stream?));
        }
    });
}

/// Ends with the session. The nodes' status shows whether they have one.
fn keep_session(mut stream: TcpStream) -> anyhow::Result<()> {
    let mut config = conf::BgpConfig::default();
    config.asn = Some(65_001);
    let next_hops = vec![[192, 168, 77, 254].into(), "fd00::1".parse()?];
    let local = Local { config, id: [192, 168, 77, 254].into(), next_hops, has_restarted: false };
    let (mut session, mut buffer) = (Session::new(local, 64_512, Instant::now())?, [0; 4096]);
    stream.set_read_timeout(Some(Duration::from_millis(250)))?;
    loop {
        session.poll(&BTreeSet::new(), Instant::now())?;
        stream.write_all(&session.take_output())?;
        match stream.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            len => session.receive(&buffer[..len?], Instant::now())?,
        }
    }
}
