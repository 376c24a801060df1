//! Headless Chromium, driven by WebDriver inside a network namespace.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use lab::Namespace;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::PATIENCE;
use crate::common::{find, require_programs, within};
use crate::group::Group;

const DRIVER_PORT: u16 = 9515;

/// Keys (WebDriver §17.4.2).
pub(super) const TAB: char = '\u{e004}';
pub(super) const ENTER: char = '\u{e007}';
pub(super) const ESCAPE: char = '\u{e00c}';
pub(super) const LEFT: char = '\u{e012}';

pub(super) fn require_browser() {
    require_programs(&[("chromium", "chromium"), ("chromedriver", "chromium-driver")]);
}

/// Sends the lines of a request's head to a port on loopback. Returns the status and the body.
pub(super) fn http(
    namespace: &Namespace,
    port: u16,
    head: &str,
    body: &str,
) -> io::Result<(u16, String)> {
    let mut stream = namespace.run(|| TcpStream::connect(("127.0.0.1", port))).unwrap()?;
    stream.set_read_timeout(Some(4 * PATIENCE))?;
    stream.write_all(
        format!("{}\r\nContent-Length: {}\r\n\r\n{body}", head.replace('\n', "\r\n"), body.len())
            .as_bytes(),
    )?;
    let (mut reader, mut head, mut body) = (BufReader::new(stream), String::new(), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let len = head
        .to_lowercase()
        .lines()
        .find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    reader.take(len.unwrap_or(0)).read_to_string(&mut body)?;
    Ok((head[9..12].parse().unwrap(), body))
}

pub(super) struct Browser {
    namespace: Namespace,
    session: String,
    _driver: Group,
    _profile: TempDir,
}

impl Browser {
    pub(super) fn start(namespace: Namespace) -> Self {
        let (profile, mut command) =
            (tempfile::tempdir_in("/tmp").unwrap(), Command::new(find("chromedriver").unwrap()));
        command
            .arg(format!("--port={DRIVER_PORT}"))
            .envs(["HOME", "TMPDIR"].map(|name| (name, profile.path())));
        namespace.start_inside(&mut command, true).unwrap();
        let driver = Group::start(&mut command);
        within(PATIENCE, || {
            http(&namespace, DRIVER_PORT, "GET /status HTTP/1.1\nHost: localhost", "")
        });
        let mut arguments = vec![
            "--headless",
            "--disable-gpu",
            "--no-proxy-server",
            "--disable-component-update",
            "--window-size=1400,900",
        ];
        arguments.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let options =
            json!({"goog:chromeOptions": {"binary": find("chromium"), "args": arguments}});
        let mut browser =
            Self { namespace, session: String::new(), _driver: driver, _profile: profile };
        let session = browser.post("", &json!({"capabilities": {"alwaysMatch": options}})).unwrap();
        browser.session = format!("/{}/", session["sessionId"].as_str().unwrap());
        browser
    }

    fn post(&self, command: &str, parameters: &Value) -> Result<Value, String> {
        let head = format!("POST /session{}{command} HTTP/1.1\nHost: localhost", self.session);
        match http(&self.namespace, DRIVER_PORT, &head, &parameters.to_string()).unwrap() {
            (200, body) => Ok(serde_json::from_str::<Value>(&body).unwrap()["value"].take()),
            (_, error) => Err(error),
        }
    }

    pub(super) fn open(&self, url: &str) {
        self.post("url", &json!({"url": url})).unwrap();
    }

    pub(super) fn evaluate(&self, expression: &str) -> Value {
        self.post("execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
            .unwrap()
    }

    pub(super) fn count(&self, selector: &str) -> u64 {
        self.evaluate(&format!("document.querySelectorAll({selector:?}).length")).as_u64().unwrap()
    }

    /// Waits until an element is visible and contains `text`.
    #[track_caller]
    pub(super) fn expect(&self, selector: &str, text: &str) {
        let texts = format!(
            "[...document.querySelectorAll({selector:?})].filter(it => it.checkVisibility()).map(it => it.textContent).join()"
        );
        within(PATIENCE, || match self.evaluate(&texts).as_str() {
            Some(found) if found.contains(text) => Ok(()),
            _ => Err(format!(
                "{selector} lacks {text:?}: {}",
                self.evaluate("document.body.innerText")
            )),
        });
    }

    #[track_caller]
    pub(super) fn click(&self, selector: &str) {
        // A refresh may replace the element.
        within(PATIENCE, || {
            let element =
                self.post("element", &json!({"using": "css selector", "value": selector}))?;
            let id = element.as_object().unwrap().values().next().unwrap().as_str().unwrap();
            self.post(&format!("element/{id}/click"), &json!({}))
        });
    }

    pub(super) fn press(&self, keys: impl IntoIterator<Item = char>) {
        let actions = keys
            .into_iter()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        self.post("actions", &json!({"actions": [{"type": "key", "id": "keyboard", "actions": Vec::from_iter(actions)}]})).unwrap();
    }

    /// Returns the console's warnings and errors since the last call, which include blocked requests.
    pub(super) fn errors(&self) -> Value {
        self.post("se/log", &json!({"type": "browser"})).unwrap()
    }
}
