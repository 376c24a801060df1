//! The plugin's entry point: reads the request, calls the daemon and prints the result.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::args::{Command, Environment};
use crate::config::{self, NetConf, Strictness};
use crate::delegate::{Choice, Delegate};
use crate::error::{CniError, Code};
use crate::handler::{self, Attach, Check, Verb};
use crate::journal::{Deletion, Journal};
use crate::link::{LinkError, Netlink};
use crate::result::{CniResult, Dns, Version};
use crate::rpc::{Client, ClientError, CniRequest, CniResponse};

/// Maximum configuration size in bytes. A typical one with its `prevResult` is a few kilobytes.
const CONFIG_LEN_MAX: u64 = 4 << 20;

/// How long STATUS waits for a restarting daemon. The kubelet considers a runtime dead after 30 s
/// without a response.
const RESTART_MAX: Duration = Duration::from_secs(10);

const RESTART_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the plugin. Standard output carries only the JSON object that the specification requires.
pub fn main() -> ExitCode {
    if std::env::var_os("CNI_COMMAND").is_none() {
        eprintln!(
            "weft-cni is a CNI plugin and is run by container runtimes. To test it, run \
             `CNI_COMMAND=VERSION weft-cni`. For the command line, use `weft`."
        );
    }
    let outcome = run(|name| std::env::var_os(name), std::io::stdin());
    let text = outcome.output.map(|value| format!("{value}\n")).unwrap_or_default();
    let mut stdout = std::io::stdout().lock();
    if let Err(error) = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        // The runtime is gone. The daemon keeps the attachment until DEL.
        eprintln!("weft-cni: cannot write the result to standard output: {error}");
        return ExitCode::FAILURE;
    }
    if outcome.success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The outcome of a plugin run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// Whether the exit code is 0.
    pub success: bool,
    /// The standard output; `None` for commands without a result.
    pub output: Option<Value>,
}

/// Runs the plugin on a given environment and input. For VERSION the input is not read at all.
pub fn run(variable: impl Fn(&str) -> Option<OsString>, input: impl Read) -> Outcome {
    let environment = match Environment::read(&variable) {
        Ok(environment) => environment,
        Err(error) => return failed(&error, Version::LATEST),
    };
    if environment.command == Command::Version {
        return done(Some(version_answer()));
    }
    let config = match read_config(input) {
        Ok(config) => config,
        Err(error) => return failed(&error, Version::LATEST),
    };
    let version = config::version_of(&config).unwrap_or(Version::LATEST);
    match execute(&CniRequest { environment, config, delegated: None }, variable) {
        Ok(output) => done(output),
        Err(error) => failed(&error, version),
    }
}

/// Calls the daemon and the delegated IPAM plugin, if any.
///
/// The IPAM plugin runs first for ADD and last for DEL, so it never reallocates an address that is
/// still in use here. A plugin that [needs the interface](Delegate::needs_interface) also runs last
/// for ADD.
fn execute(
    request: &CniRequest,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Option<Value>, CniError> {
    // Reject invalid requests without contacting the daemon.
    let verb = handler::interpret(request)?;
    let command = request.environment.command;
    let conf = NetConf::read(&request.config, Strictness::Lenient)?;
    let Some(name) = &conf.delegate else { return call_daemon(request, &verb) };
    // Release the daemon's resources even if the IPAM plugin has been uninstalled.
    if matches!(command, Command::Del | Command::Gc) {
        call_daemon(request, &verb)?;
    }
    let (config, delegate) = (&request.config, Delegate::find(name, conf.version, variable)?);
    match command {
        Command::Add if delegate.needs_interface() => {
            let added = call_daemon(request, &verb)?.unwrap_or_default();
            confirm(&delegate, config, conf.version, added).map(Some).map_err(|error| {
                let environment =
                    Environment { command: Command::Del, ..request.environment.clone() };
                let request = CniRequest { environment, ..request.clone() };
                let deleted =
                    handler::interpret(&request).and_then(|verb| call_daemon(&request, &verb));
                with_rollback_error(error, deleted.map(drop))
            })
        }
        Command::Add => {
            let Choice { addresses, dns } = delegate.add(config)?;
            let request = CniRequest { delegated: Some(addresses), ..request.clone() };
            let added = handler::interpret(&request).and_then(|verb| call_daemon(&request, &verb));
            let result = added.map_err(|error| {
                with_rollback_error(error, delegate.invoke(Command::Del, config))
            })?;
            Ok(result.map(|result| with_dns(result, &dns)))
        }
        Command::Del => delegate.invoke(command, config).map(|()| None),
        Command::Check => {
            delegate.invoke(command, config)?;
            call_daemon(request, &verb)
        }
        Command::Gc => delegate.invoke_if_supported(command, config).map(|()| None),
        Command::Status | Command::Version => {
            delegate.invoke_if_supported(command, config)?;
            call_daemon(request, &verb)
        }
    }
}

/// Runs the IPAM plugin so that it obtains and renews a lease for the `added` addresses.
fn confirm(
    delegate: &Delegate,
    config: &Value,
    version: Version,
    added: Value,
) -> Result<Value, CniError> {
    let Choice { addresses, dns } = delegate.add(config)?;
    let has = CniResult::from_json(version, &added)?.ips;
    match addresses.iter().find(|address| !has.iter().any(|ip| ip.address.ip() == **address)) {
        None => Ok(with_dns(added, &dns)),
        Some(other) => {
            // A DHCP server other than the switch responded.
            let why = format!("it obtained {other}, which is not the interface's address");
            let error = delegate.failure(&why);
            Err(with_rollback_error(error, delegate.invoke(Command::Del, config)))
        }
    }
}

/// Appends the error of a failed rollback to `error`.
fn with_rollback_error(error: CniError, rollback: Result<(), CniError>) -> CniError {
    match rollback {
        Ok(()) => error,
        Err(more) => {
            let details = format!("{}; releasing the addresses also failed: {more}", error.details);
            error.with_details(details)
        }
    }
}

/// Adds the IPAM plugin's DNS settings if the result has none.
fn with_dns(mut result: Value, dns: &Dns) -> Value {
    if !dns.is_empty() && result.get("dns").is_none() {
        result["dns"] = json!(dns);
    }
    result
}

/// Calls the daemon. STATUS reports limited connectivity only after allowing time for a restart,
/// because the kubelet then marks the node and all its pods as not ready.
fn call_daemon(request: &CniRequest, verb: &Verb) -> Result<Option<Value>, CniError> {
    let start = Instant::now();
    loop {
        match call_daemon_once(request, verb) {
            // Only STATUS returns this code. Poll, since nothing signals the daemon's return.
            #[allow(clippy::disallowed_methods)]
            Err(error) if error.code == Code::LIMITED && start.elapsed() < RESTART_MAX => {
                std::thread::sleep(RESTART_CHECK_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}

fn call_daemon_once(request: &CniRequest, verb: &Verb) -> Result<Option<Value>, CniError> {
    let socket = NetConf::read(&request.config, Strictness::Lenient)?.socket;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| {
            CniError::new(Code::IO_FAILURE, "cannot start the plugin's I/O")
                .with_details(error.to_string())
        })?;
    match runtime.block_on(Client::new(&socket).cni(request)) {
        Ok(CniResponse::Result(result)) => Ok(result),
        Ok(CniResponse::Error(error)) => Err(error),
        Err(error) => handle_unavailable(verb, &socket, &error).map(|()| None),
    }
}

/// Handles an unreachable daemon: STATUS reports it, DEL is journaled, CHECK looks at the pod, and
/// other commands ask the runtime to retry.
fn handle_unavailable(verb: &Verb, socket: &Path, error: &ClientError) -> Result<(), CniError> {
    let unavailable =
        |code| CniError::new(code, "weftd is not available").with_details(error.to_string());
    match verb {
        // Existing pods depend on the daemon for connectivity.
        Verb::Status(_) if has_pods(socket) => Err(unavailable(Code::LIMITED)),
        Verb::Status(_) => Err(unavailable(Code::NOT_AVAILABLE)),
        _ if !error.is_transient() => Err(unavailable(Code::INTERNAL)),
        Verb::Del(detach) => {
            let deletion = Deletion {
                container_id: detach.container_id.clone(),
                ifname: detach.ifname.clone(),
            };
            Journal::beside(socket).note(&deletion).map_err(|why| {
                let details = format!("{error}; cannot record the deletion: {why}");
                CniError::new(Code::TRY_AGAIN_LATER, "weftd is not available").with_details(details)
            })
        }
        // A starting CRI-O recreates each pod whose CHECK fails.
        Verb::Check(check) if is_intact(check, socket) => Ok(()),
        Verb::Add(_) | Verb::Check(_) | Verb::Gc(_) => Err(unavailable(Code::TRY_AGAIN_LATER)),
    }
}

/// Whether the pod evidently has its interface and addresses, and the next daemon will resume it.
fn is_intact(check: &Check, socket: &Path) -> bool {
    let Attach { container_id, ifname, netns, .. } = &check.attach;
    let deletion = Deletion { container_id: container_id.clone(), ifname: ifname.clone() };
    let is_kept = Journal::beside(socket).read().is_ok_and(|(all, _)| !all.contains(&deletion));

    let promised = handler::promised_addresses(check);
    let has_all = |held: Vec<IpAddr>| promised.iter().all(|address| held.contains(address));
    is_kept && !promised.is_empty() && addresses_of(netns, ifname).is_ok_and(has_all)
}

fn addresses_of(netns: &Path, ifname: &str) -> Result<Vec<IpAddr>, LinkError> {
    let mut netlink = Netlink::open_in(netns)?;
    let index = netlink.link(ifname)?.index;
    Ok(netlink.addresses(Some(index))?.iter().map(|held| held.address.ip()).collect())
}

/// Name of the file next to the socket that exists while the node has pods, even if the daemon is
/// down.
pub const PODS_MARKER: &str = "pods";

fn has_pods(socket: &Path) -> bool {
    socket.with_file_name(PODS_MARKER).exists()
}

fn read_config(input: impl Read) -> Result<Value, CniError> {
    let mut bytes = Vec::new();
    let len = input.take(CONFIG_LEN_MAX + 1).read_to_end(&mut bytes).map_err(|error| {
        CniError::new(Code::IO_FAILURE, "cannot read the configuration from standard input")
            .with_details(error.to_string())
    })?;
    let undecodable = |why: String| {
        CniError::new(Code::DECODING_FAILURE, "the configuration on standard input is not JSON")
            .with_details(why)
    };
    if u64::try_from(len).is_ok_and(|len| len > CONFIG_LEN_MAX) {
        return Err(undecodable(format!("it is longer than {CONFIG_LEN_MAX} bytes")));
    }
    serde_json::from_slice(&bytes).map_err(|error| undecodable(error.to_string()))
}

fn version_answer() -> Value {
    json!({
        "cniVersion": Version::LATEST.as_str(),
        "supportedVersions": Version::ALL.map(Version::as_str),
    })
}

fn done(output: Option<Value>) -> Outcome {
    Outcome { success: true, output }
}

fn failed(error: &CniError, version: Version) -> Outcome {
    Outcome { success: false, output: Some(error.to_json(version)) }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixListener;

    use super::*;

    /// Standard input that a runtime never closes.
    struct NeverEnding;

    impl Read for NeverEnding {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            panic!("standard input was read");
        }
    }

    #[test]
    fn version_ignores_other_variables() {
        // libcni probes supported versions this way (`GetVersionInfo`, pkg/invoke/exec.go).
        let outcome = run(
            |name| match name {
                "CNI_COMMAND" => Some("VERSION".into()),
                "CNI_NETNS" | "CNI_IFNAME" | "CNI_PATH" => Some("dummy".into()),
                _ => None,
            },
            NeverEnding,
        );
        assert!(outcome.success, "{outcome:?}");
    }

    fn variables(command: &str) -> impl Fn(&str) -> Option<OsString> {
        move |name| match name {
            "CNI_COMMAND" => Some(command.into()),
            "CNI_CONTAINERID" => Some("c0ffee".into()),
            "CNI_NETNS" => Some("/run/netns/blue".into()),
            "CNI_IFNAME" => Some("eth0".into()),
            "CNI_PATH" => Some("/opt/cni/bin".into()),
            _ => None,
        }
    }

    fn config(socket: &Path) -> String {
        json!({ "cniVersion": "1.1.0", "name": "weft", "type": "weft-cni", "socket": socket,
                "prevResult": {}, "cni.dev/valid-attachments": [] })
        .to_string()
    }

    fn code(outcome: &Outcome) -> u64 {
        assert!(!outcome.success);
        outcome.output.as_ref().unwrap()["code"].as_u64().unwrap()
    }

    #[test]
    fn version_needs_neither_input_nor_daemon() {
        let outcome = run(variables("VERSION"), NeverEnding);
        assert_eq!(
            outcome,
            done(Some(json!({
                "cniVersion": "1.1.0",
                "supportedVersions":
                    ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"]
            })))
        );
    }

    #[test]
    fn error_codes_without_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let config = config(&directory.path().join("nobody.sock"));
        for (command, expected) in [("ADD", 11), ("CHECK", 11), ("GC", 11), ("STATUS", 50)] {
            let outcome = run(variables(command), config.as_bytes());
            assert_eq!(code(&outcome), expected, "{command}");
            let output = outcome.output.unwrap();
            assert_eq!(output["cniVersion"], "1.1.0");
            assert!(output["details"].as_str().unwrap().contains("nobody.sock"), "{output}");
        }
        std::fs::write(directory.path().join(PODS_MARKER), "").unwrap();
        let environment = Environment::read(variables("STATUS")).unwrap();
        let config = serde_json::from_str(&config).unwrap();
        let request = CniRequest { environment, config, delegated: None };
        let error = call_daemon_once(&request, &handler::interpret(&request).unwrap()).unwrap_err();
        assert_eq!(error.code, Code::LIMITED, "pods have lost connectivity");
    }

    #[test]
    fn status_waits_for_daemon_restart() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("weftd.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let daemon = std::thread::spawn(move || {
            for answer in [r#"{"error":{"code":51,"msg":"not yet"}}"#, r#"{"result":null}"#] {
                answer_once(&listener, answer);
            }
        });
        assert_eq!(run(variables("STATUS"), config(&socket).as_bytes()), done(None));
        daemon.join().unwrap();
    }

    #[test]
    fn del_is_journaled_without_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("nobody.sock");
        for _ in 0..2 {
            assert_eq!(run(variables("DEL"), config(&socket).as_bytes()), done(None));
        }
        let (noted, _) = Journal::beside(&socket).read().unwrap();
        let expected = Deletion { container_id: "c0ffee".into(), ifname: "eth0".into() };
        assert_eq!(noted, [expected]);
    }

    #[test]
    fn del_reaches_daemon_when_ipam_plugin_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("nobody.sock");
        let mut config: Value = serde_json::from_str(&config(&socket)).unwrap();
        config["ipam"] = json!({ "type": "removed-since" });
        // The runtime gets an error, but the deletion is still journaled for the daemon.
        assert_eq!(code(&run(variables("DEL"), config.to_string().as_bytes())), 4);
        assert_eq!(Journal::beside(&socket).read().unwrap().0.len(), 1);
        let outcome = run(variables("GC"), config.to_string().as_bytes());
        assert_eq!(code(&outcome), 11, "the daemon is called first: {outcome:?}");
    }

    #[test]
    fn del_asks_for_retry_when_journal_fails() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        std::fs::write(&file, "").unwrap();
        let outcome = run(variables("DEL"), config(&file.join("weftd.sock")).as_bytes());
        assert_eq!(code(&outcome), 11);
        assert!(outcome.output.unwrap()["details"].as_str().unwrap().contains("cannot record"));
    }

    #[test]
    fn invalid_request_is_rejected_without_daemon() {
        for (input, expected) in [
            ("", 6),
            ("{", 6),
            ("[]", 7),
            (r#"{"cniVersion":"9.0.0","name":"weft","type":"weft-cni"}"#, 1),
            (r#"{"cniVersion":"1.0.0","name":"weft","type":"weft-cni","ipam":{"type":"x"}}"#, 4),
        ] {
            assert_eq!(code(&run(variables("ADD"), input.as_bytes())), expected, "{input}");
        }
        assert_eq!(code(&run(|_| None, NeverEnding)), 4);
    }

    #[test]
    fn oversized_configuration_is_rejected() {
        let outcome = run(variables("ADD"), std::io::repeat(b' '));
        assert_eq!(code(&outcome), 6);
    }

    #[test]
    fn daemon_response_is_passed_on() {
        for (answer, success, output) in [
            (r#"{"result":{"cniVersion":"1.1.0"}}"#, true, Some(json!({ "cniVersion": "1.1.0" }))),
            (r#"{"result":null}"#, true, None),
            (
                r#"{"error":{"code":101,"msg":"full"}}"#,
                false,
                Some(json!({ "cniVersion": "1.1.0", "code": 101, "msg": "full" })),
            ),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let socket = directory.path().join("weftd.sock");
            let listener = UnixListener::bind(&socket).unwrap();
            let daemon = std::thread::spawn(move || answer_once(&listener, answer));
            let outcome = run(variables("ADD"), config(&socket).as_bytes());
            assert_eq!(outcome, Outcome { success, output });
            assert_eq!(daemon.join().unwrap()["container_id"], "c0ffee");
        }
    }

    fn answer_once(listener: &UnixListener, answer: &str) -> Value {
        let (stream, _) = listener.accept().unwrap();
        let mut reader = BufReader::new(stream);
        let mut len = 0;
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                len = value.trim().parse().unwrap();
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; len];
        reader.read_exact(&mut body).unwrap();
        let response =
            format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{answer}", answer.len());
        reader.get_mut().write_all(response.as_bytes()).unwrap();
        serde_json::from_slice(&body).unwrap()
    }
}
