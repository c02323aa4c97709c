//! Headless Chromium, driven through chromedriver with the W3C WebDriver protocol.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::tools::has_tool;

/// How long one command, or one wait for the page, may take.
const LIMIT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const FLAGS: [&str; 12] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--host-resolver-rules=MAP rebound.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.*",
    // Chromium exits when this pipe closes, so it cannot outlive chromedriver.
    "--remote-debugging-pipe",
    "--window-size=1280,900",
];

/// A browser with one tab. Its methods block, and panic on failure. Dropping it ends the processes.
pub(crate) struct Browser {
    driver: Child,
    address: SocketAddr,
    session: String,
    profile: TempDir,
}

impl Browser {
    /// Starts the browser. Returns `None` if it is not installed and not required.
    pub(crate) fn start() -> Option<Self> {
        if !has_tool("chromium") {
            return None;
        }
        let address = rivven_harness::free_address().unwrap();
        let profile = tempfile::tempdir().unwrap();
        let mut driver = Command::new("chromedriver");
        driver.arg(format!("--port={}", address.port()));
        driver.stdin(Stdio::null()).stdout(Stdio::null());
        let mut this = Self {
            driver: driver.stderr(Stdio::null()).spawn().unwrap(),
            address,
            session: String::new(),
            profile,
        };
        poll("chromedriver listens", || {
            TcpStream::connect(address).map_err(|error| error.to_string())
        });
        let mut flags = FLAGS.map(str::to_owned).to_vec();
        flags.push(format!("--user-data-dir={}", this.profile.path().display()));
        if rustix::process::geteuid().is_root() {
            // Chromium does not start as root with its sandbox.
            flags.push("--no-sandbox".to_owned());
        }
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": flags},
            "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let session = this.send("POST", "/session", &wanted).unwrap();
        this.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        Some(this)
    }

    /// Opens the status page on the admin port `admin`, and waits until its text contains all of
    /// `expected`. Returns the text.
    pub(crate) fn page_with(&self, admin: SocketAddr, expected: &[&str]) -> String {
        self.open(&format!("http://{admin}/"));
        self.wait_for_text(expected)
    }

    pub(crate) fn open(&self, url: &str) {
        self.command("/url", &json!({"url": url}));
    }

    /// The visible text of the page.
    pub(crate) fn text(&self) -> String {
        let text = self.eval("document.body.innerText");
        text.as_str().unwrap().to_owned()
    }

    /// Waits until the visible text contains all of `expected`, and returns it.
    pub(crate) fn wait_for_text(&self, expected: &[&str]) -> String {
        poll(&format!("the page shows {expected:?}"), || {
            let text = self.text();
            let is_shown = expected.iter().all(|part| text.contains(part));
            if is_shown { Ok(text) } else { Err(text) }
        })
    }

    /// The value of a JavaScript expression.
    pub(crate) fn eval(&self, expression: &str) -> Value {
        let script = json!({"script": format!("return ({expression})"), "args": []});
        self.command("/execute/sync", &script)
    }

    /// Waits until a JavaScript expression is true.
    pub(crate) fn wait_until(&self, expression: &str) {
        poll(expression, || match self.eval(expression) {
            Value::Bool(true) => Ok(()),
            _ => Err(self.text()),
        });
    }

    /// Presses and releases each key in turn.
    pub(crate) fn press(&self, keys: &str) {
        let stroke = |key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let actions: Vec<Value> = keys.chars().flat_map(stroke).collect();
        let source = json!({"type": "key", "id": "keyboard", "actions": actions});
        self.command("/actions", &json!({"actions": [source]}));
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub(crate) fn devtools(&self, name: &str, parameters: &Value) -> Value {
        self.command(
            "/goog/cdp/execute",
            &json!({"cmd": name, "params": parameters}),
        )
    }

    /// The warnings and errors in the console since the last call. They include failed requests
    /// and violations of the Content-Security-Policy.
    pub(crate) fn console_errors(&self) -> Vec<Value> {
        let log = self.command("/se/log", &json!({"type": "browser"}));
        let is_bad = |entry: &&Value| entry["level"] == "SEVERE" || entry["level"] == "WARNING";
        log.as_array()
            .unwrap()
            .iter()
            .filter(is_bad)
            .cloned()
            .collect()
    }

    /// Sends a WebDriver command of this session.
    pub(crate) fn command(&self, path: &str, body: &Value) -> Value {
        let sent = self.send("POST", &format!("{}{path}", self.session), body);
        sent.unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> std::io::Result<Value> {
        let (address, body) = (self.address, body.to_string());
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(LIMIT))?;
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        // chromedriver keeps the connection open, so the length marks the end.
        let mut reader = BufReader::new(stream);
        let (mut head, mut length) = (String::new(), 0);
        while reader.read_line(&mut head)? > "\r\n".len() {}
        for (name, value) in head.lines().filter_map(|line| line.split_once(':')) {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().map_err(std::io::Error::other)?;
            }
        }
        let mut response: Value = serde_json::from_reader(reader.take(length))?;
        if head.starts_with("HTTP/1.1 200") {
            Ok(response["value"].take())
        } else {
            let message = &response["value"]["message"];
            Err(std::io::Error::other(message.to_string()))
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() {
            drop(self.send("DELETE", &self.session, &json!({})));
        }
        drop(self.driver.kill());
        drop(self.driver.wait());
    }
}

/// Calls `probe` until it succeeds. Panics with its last error after [`LIMIT`].
#[allow(clippy::disallowed_methods, reason = "a poll with a deadline")]
fn poll<T>(what: &str, mut probe: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        match probe() {
            Ok(value) => return value,
            Err(last) if Instant::now() > deadline => panic!("not in time: {what}; last:\n{last}"),
            // sleep-ok: the pause between two polls of another process, with a deadline.
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
