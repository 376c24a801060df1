//! The life cycle of a pod's program.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::Bench;
use crate::common::eventually;

/// Notes each start and each SIGTERM, and counts for as long as it runs.
const COUNTER: &str = r#"pods.b.command = '''
cd "$WEFT_DATA"; echo start >>events; trap 'echo term >>events; exit' TERM
while :; do printf x >>ticks; sleep 0.02; done 2>/dev/null'''
pods.b.ready.command = 'test -s "$WEFT_DATA/ticks"'
"#;

#[test]
fn a_program_is_paused_killed_stopped_and_started_with_its_data() {
    let lab = Bench::up(COUNTER, "");
    let pod = lab.pod("b").unwrap();
    let read = |name| fs::read_to_string(pod.data_dir().join(name)).unwrap();
    let state = || lab.show().unwrap()["programs"]["b"].clone();
    let runs = || {
        let before = read("ticks");
        eventually("it counts", || read("ticks") != before);
    };

    pod.pause().unwrap();
    assert_eq!(state(), "paused");
    let ticks = read("ticks");
    assert!(pod.command("sleep").arg("0.3").status().unwrap().success());
    assert!(read("ticks").len() <= ticks.len() + 1);
    pod.resume().unwrap();
    runs();

    assert_eq!(lab.weft("lab kill b"), "killed the program of b\n");
    assert_eq!(state(), "exited");
    lab.weft("lab start b");
    runs();

    pod.stop().unwrap();
    lab.reset().unwrap();
    runs();
    assert_eq!(read("events"), "start\nstart\nterm\nstart\n");

    let error = lab.pod("a").unwrap().kill().unwrap_err();
    assert!(error.to_string().contains("no `command`"), "{error}");
}

#[test]
fn a_forwarded_port_passes_every_fault() {
    let lab = Bench::up("", "");
    let pod = lab.pod("b").unwrap();
    let listener = pod.listen(80).unwrap();
    let _fault = lab.isolate("b").unwrap();

    let mut client = TcpStream::connect(pod.forward(80).unwrap()).unwrap();
    listener.accept().unwrap().0.write_all(b"hello").unwrap();

    let mut text = String::new();
    client.read_to_string(&mut text).unwrap();
    assert_eq!(text, "hello");
}
