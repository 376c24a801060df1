//! A client survives damaged packets and a stalled server. Save this as `tests/damage.rs`, beside `lab.toml`.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use weft_test::Lab;

#[test]
fn survives_damage() -> weft_test::Result<()> {
    Lab::from_file("tests/lab.toml")?.test(|lab| {
        let listener = lab.pod("b")?.listen(7000)?;
        let client = lab.pod("a")?.connect("b:7000")?;
        let (server, _) = listener.accept()?;
        thread::spawn(move || io::copy(&mut &server, &mut &server));

        let _damage = lab.link("a", "b").corrupt(0.05).seed(7).apply()?;
        let held = lab.link("b", "a").hold()?;
        assert!(ask(&client, Duration::from_millis(200)).is_err());

        held.release()?;
        assert!(ask(&client, Duration::from_secs(10)).is_ok());
        Ok(())
    })
}

fn ask(mut stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"?")?;
    stream.read_exact(&mut [0])
}
