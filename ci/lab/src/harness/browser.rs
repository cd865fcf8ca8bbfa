//! Headless Chromium in the lab's network, driven over the `WebDriver` protocol.

use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use cias_host::runner::Command;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::net::LabNetwork;
use crate::wait;

/// Each lab has a network namespace of its own, so a fixed port is free.
const DRIVER_PORT: u16 = 9515;

/// The longest that one command may take. A form that changes the gateway is the slowest.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(3);

/// The key under which `WebDriver` returns an element's id.
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";

const CHROMIUM_OPTIONS: [&str; 7] = [
    "--headless=new",
    // Chromium's sandbox does not work for root.
    "--no-sandbox",
    "--no-proxy-server",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--window-size=1280,1200",
];

/// One browser window, which closes when this is dropped.
pub(crate) struct Browser<'n> {
    net: &'n LabNetwork,
    driver: Child,
    /// The URL below which commands go: the driver's, and then that of the session.
    base_url: String,
    screenshot_directory: PathBuf,
    _home: TempDir,
}

impl<'n> Browser<'n> {
    /// Starts Chromium. It accepts self-signed certificates, and saves its screenshots in
    /// `screenshot_directory`.
    pub(crate) fn start(net: &'n LabNetwork, screenshot_directory: &Path) -> Result<Self> {
        let home = tempfile::tempdir().context("making a directory for the browser")?;
        let [program, prefix @ ..] = net.command_prefix();
        // A process namespace makes sure that all of Chromium's processes end with the driver.
        let driver = process::Command::new(program)
            .args(prefix)
            .args(["unshare", "--pid", "--kill-child", "--mount-proc"])
            .args(["chromedriver", &format!("--port={DRIVER_PORT}")])
            .env("HOME", home.path())
            .env("TMPDIR", home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("starting chromedriver")?;
        let mut browser = Self {
            net,
            driver,
            base_url: format!("http://127.0.0.1:{DRIVER_PORT}"),
            screenshot_directory: screenshot_directory.to_owned(),
            _home: home,
        };

        wait::until(Duration::from_mins(1), || Ok(browser.get("/status").ok()))?
            .context("chromedriver does not answer")?;
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "acceptInsecureCerts": true,
            "goog:chromeOptions": {"args": CHROMIUM_OPTIONS},
            "goog:loggingPrefs": {"browser": "SEVERE"},
        }}});
        let session = browser.post("/session", &capabilities)?;
        let id = session["sessionId"]
            .as_str()
            .context("chromedriver has opened no session")?;
        browser.base_url = format!("{}/session/{id}", browser.base_url);
        Ok(browser)
    }

    /// Loads a page.
    pub(crate) fn open(&self, url: &str) -> Result<()> {
        self.post("/url", &json!({"url": url}))?;
        Ok(())
    }

    /// Runs the body of a JavaScript function in the page, and returns its result.
    pub(crate) fn evaluate(&self, script: &str) -> Result<Value> {
        self.post("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Fails unless an element that matches the CSS selector shows this text. The error has the
    /// text of the whole page.
    pub(crate) fn ensure_shows(&self, selector: &str, text: &str) -> Result<()> {
        // One script does it all, because a page that updates itself may replace the element.
        let script = format!(
            "return [...document.querySelectorAll({})].some(each => \
             each.checkVisibility() && each.innerText.includes({}))",
            json!(selector),
            json!(text)
        );
        if self.evaluate(&script)? == true {
            return Ok(());
        }

        let page = self.evaluate("return document.body.innerText")?;
        let page = page.as_str().unwrap_or_default();
        bail!("found no `{selector}` with the text {text:?} on this page:\n{page}")
    }

    /// Types into a field, key by key.
    pub(crate) fn type_into(&self, selector: &str, text: &str) -> Result<()> {
        let element = self.element_path(selector)?;
        self.post(&format!("{element}/value"), &json!({"text": text}))?;
        Ok(())
    }

    /// Empties a field.
    pub(crate) fn clear(&self, selector: &str) -> Result<()> {
        let element = self.element_path(selector)?;
        self.post(&format!("{element}/clear"), &json!({}))?;
        Ok(())
    }

    /// Clicks an element.
    pub(crate) fn click(&self, selector: &str) -> Result<()> {
        let element = self.element_path(selector)?;
        self.post(&format!("{element}/click"), &json!({}))?;
        Ok(())
    }

    /// Saves what the window shows as `NAME.png`.
    pub(crate) fn save_screenshot(&self, name: &str) -> Result<()> {
        let encoded = self.get("/screenshot")?;
        let encoded = encoded.as_str().context("the screenshot is no text")?;
        let image = base64::engine::general_purpose::STANDARD.decode(encoded)?;

        let path = self.screenshot_directory.join(format!("{name}.png"));
        std::fs::write(&path, image).with_context(|| format!("writing {}", path.display()))
    }

    /// Fails if a script has thrown an error, or the content security policy has blocked something.
    /// Failed requests do not count, because scenarios kill servers.
    pub(crate) fn ensure_no_script_errors(&self) -> Result<()> {
        let log = self.post("/se/log", &json!({"type": "browser"}))?;
        let entries = log.as_array().context("the browser's log is no list")?;
        let errors: Vec<_> = entries
            .iter()
            .filter(|entry| entry["source"] != "network")
            .collect();
        ensure!(errors.is_empty(), "the browser reports {errors:#?}");
        Ok(())
    }

    /// The path of commands for the first element that matches the CSS selector.
    fn element_path(&self, selector: &str) -> Result<String> {
        let query = json!({"using": "css selector", "value": selector});
        let found = self.post("/element", &query)?;
        let id = found[ELEMENT_KEY]
            .as_str()
            .with_context(|| format!("found no `{selector}`"))?;
        Ok(format!("/element/{id}"))
    }

    fn get(&self, path: &str) -> Result<Value> {
        self.request(path, Command::new("curl"))
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let curl = Command::new("curl").args(["--json", "@-"]);
        self.request(path, curl.stdin(body.to_string()))
    }

    fn request(&self, path: &str, curl: Command) -> Result<Value> {
        let curl = curl
            .args(["--silent", "--show-error", "--noproxy", "*"])
            .arg(format!("{}{path}", self.base_url))
            .timeout(wait::scaled(COMMAND_TIMEOUT));
        let output = self.net.run(&curl)?;

        let mut reply: Value =
            serde_json::from_str(&output.stdout).context("reading chromedriver's reply")?;
        let value = reply["value"].take();
        if value.get("error").is_some() {
            bail!("the browser has failed at {path}: {}", value["message"]);
        }
        Ok(value)
    }
}

impl Drop for Browser<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.driver.kill().and_then(|()| self.driver.wait()) {
            eprintln!("lab: stopping chromedriver: {error}");
        }
    }
}
