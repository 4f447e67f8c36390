//! Headless Chromium, controlled by the WebDriver protocol.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};
use tombolo_test_support::{Running, repository, within};

use crate::client::{curl, wait_for};

const DRIVER: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 17_515);

/// Includes a drill.
const DEADLINE: Duration = Duration::from_secs(60);

/// WebDriver's codes of keys.
pub(super) const TAB: &str = "\u{e004}";
pub(super) const ENTER: &str = "\u{e007}";

/// A window that is 1280 pixels wide. It is closed on drop.
#[derive(Debug)]
pub(crate) struct Browser {
    session: String,
    _driver: Running,
}

impl Browser {
    pub(super) fn open(url: &str) -> Self {
        Self::start(url, &["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"])
    }

    /// The names below `example` lead to `address`, and every certificate is accepted.
    pub(crate) fn open_at(url: &str, address: IpAddr) -> Self {
        let names = format!("--host-resolver-rules=MAP *.example {address}, MAP * ~NOTFOUND");
        Self::start(url, &[&names, "--ignore-certificate-errors", "--no-proxy-server"])
    }

    /// `options` must keep the browser on loopback.
    fn start(url: &str, options: &[&str]) -> Self {
        let mut driver = Command::new("chromedriver");
        let driver = Running::start(
            driver
                .arg(format!("--port={}", DRIVER.port()))
                .stdout(Stdio::null()),
        );
        wait_for(200, DRIVER, "/status", &[]);
        let args = [
            &["--headless", "--no-sandbox", "--window-size=1280,1700"],
            options,
        ]
        .concat();
        let wanted =
            json!({ "goog:chromeOptions": { "args": args }, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let session = post("/session", &json!({ "capabilities": { "alwaysMatch": wanted } }));
        let session = format!("/session/{}", session["sessionId"].as_str().expect("an id"));
        let browser = Self {
            session,
            _driver: driver,
        };
        browser.post("url", &json!({ "url": url }));
        browser
    }

    fn post(&self, command: &str, body: &Value) -> Value {
        post(&format!("{}/{command}", self.session), body)
    }

    /// Runs the body of a function in the page.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.post("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until the first element of `selector` shows `text`.
    pub(super) fn wait_for(&self, selector: &str, text: &str) {
        within(DEADLINE, &format!("{selector} shows '{text}'"), || {
            let shown = self.run(&format!(
                "return document.querySelector({})?.innerText",
                json!(selector)
            ));
            if shown.as_str().is_some_and(|shown| shown.contains(text)) {
                Ok(())
            } else {
                Err(shown)
            }
        });
    }

    /// Clicks the first element of `selector`, when there is one.
    pub(super) fn click(&self, selector: &str) {
        self.wait_for(selector, "");
        self.run(&format!("document.querySelector({}).click()", json!(selector)));
    }

    /// Presses one key after the other.
    pub(super) fn press(&self, keys: &str) {
        let actions = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })));
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": actions.collect::<Vec<_>>() });
        self.post("actions", &json!({ "actions": [keyboard] }));
    }

    /// Presses Tab until an element of `selector` has the focus.
    pub(super) fn tab_to(&self, selector: &str) {
        let has_focus = format!("return document.activeElement.matches({})", json!(selector));
        let reached = (0..60).any(|_| {
            self.press(TAB);
            self.run(&has_focus) == true
        });
        assert!(reached, "the keyboard does not reach {selector}");
    }

    /// Saves pictures of the window, and checks that the page fits it and that no texts overlap.
    pub(super) fn looks_right(&self, name: &str) {
        self.run("scrollTo(0, 0)");
        self.save(name, "body");
        assert_eq!(
            self.run(include_str!("overlaps.js")),
            json!([]),
            "{name}: texts overlap"
        );
        let cut = "return [...document.querySelectorAll('td.whole')].filter((cell) => cell.scrollWidth > cell.clientWidth).length";
        assert_eq!(self.run(cut), 0, "{name}: reasons are cut");
        let widths = self.run("return [innerWidth, document.documentElement.scrollWidth <= innerWidth]");
        assert_eq!(widths, json!([1280, true]), "{name}: the page fits the window");
    }

    /// Writes `target/screenshots/NAME-light.png` and `NAME-dark.png`. They end below the element `last`.
    pub(super) fn save(&self, name: &str, last: &str) {
        let height = self.run(&format!(
            "return Math.min(innerHeight, document.querySelector({}).getBoundingClientRect().bottom + 12)",
            json!(last)
        ));
        let clip = json!({ "x": 0, "y": 0, "width": self.run("return document.body.clientWidth"), "height": height, "scale": 1 });
        let folder = repository().join("target/screenshots");
        fs::create_dir_all(&folder).expect("created");
        for scheme in ["dark", "light"] {
            let params = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
            self.post(
                "goog/cdp/execute",
                &json!({ "cmd": "Emulation.setEmulatedMedia", "params": params }),
            );
            let image = self.post(
                "goog/cdp/execute",
                &json!({ "cmd": "Page.captureScreenshot", "params": { "clip": clip } }),
            );
            let image = BASE64
                .decode(image["data"].as_str().expect("an image").as_bytes())
                .expect("base64");
            fs::write(folder.join(format!("{name}-{scheme}.png")), image).expect("written");
        }
    }

    /// The errors in the console.
    pub(super) fn errors(&self) -> Value {
        self.post("se/log", &json!({ "type": "browser" }))
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        curl(DRIVER, &self.session, &["-X", "DELETE"]);
    }
}

fn post(path: &str, body: &Value) -> Value {
    let response = curl(
        DRIVER,
        path,
        &["--max-time", "60", "-H", "Expect:", "--json", &body.to_string()],
    );
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()["value"].take()
}
