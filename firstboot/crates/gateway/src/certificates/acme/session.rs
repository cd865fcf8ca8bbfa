//! The ACME protocol (RFC 8555), for one name and the challenge `http-01`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::http::{HttpClient, Response};
use super::key::{KeyFile, base64url};
use crate::schema::AcmeSection;

/// In memory, so that the account's key is in no backup of the VM.
const WORK_DIR: &str = "/run/cias-router/acme";

/// How long the server may take to validate a name, or to issue its certificate.
const PENDING_TIMEOUT: Duration = Duration::from_mins(5);
const SHORTEST_POLL_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_POLL_PAUSE: Duration = Duration::from_mins(1);

/// A server may reject any nonce, and sends the next one with the rejection.
const NONCE_ATTEMPTS: u32 = 10;

/// An error that the server has sent.
#[derive(Debug)]
pub(super) struct AcmeProblem {
    /// The last part of its type, such as `badNonce`.
    pub(super) kind: String,
    pub(super) detail: String,
    pub(super) retry_after: Option<Duration>,
}

impl AcmeProblem {
    fn of(response: &Response) -> Self {
        let document: Value = serde_json::from_str(&response.body).unwrap_or_default();
        let kind = document["type"]
            .as_str()
            .and_then(|urn| urn.rsplit(':').next());
        Self {
            kind: kind.map_or_else(|| format!("HTTP {}", response.status), str::to_owned),
            detail: detail_of(&document),
            retry_after: response.retry_after(),
        }
    }

    pub(super) fn is_rate_limit(&self) -> bool {
        ["rateLimited", "HTTP 429"].contains(&self.kind.as_str())
    }
}

impl fmt::Display for AcmeProblem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the server says {}: {}", self.kind, self.detail)
    }
}

impl std::error::Error for AcmeProblem {}

/// Holds the keys for one attempt.
struct WorkDir(PathBuf);

impl WorkDir {
    fn create(root: &Sysroot) -> Result<Self> {
        let path = root.path(WORK_DIR);
        files::remove_dir_all(&path)?;
        files::create_dir(&path, 0o700)?;
        Ok(Self(path))
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if let Err(error) = files::remove_dir_all(&self.0) {
            log::warn!("gateway: ACME: {error:#}");
        }
    }
}

pub(super) struct AcmeSession<'a> {
    work_dir: WorkDir,
    http: HttpClient<'a>,
    directory: Value,
    pub(super) account_key: KeyFile<'a>,
    account_url: Option<String>,
    nonce: Option<String>,
}

impl<'a> AcmeSession<'a> {
    /// Finds or creates the account of `account_key`, or of a new key.
    pub(super) fn open(
        system: &System<'a>,
        settings: &'a AcmeSection,
        account_key: Option<&str>,
    ) -> Result<Self> {
        let work_dir = WorkDir::create(&system.root)?;
        let mut http = HttpClient {
            runner: system.runner,
            scheme: settings.directory.split(':').next().unwrap_or_default(),
            ca_file: None,
        };
        if let Some(pem) = &settings.ca_certificate {
            let file = work_dir.0.join("ca.pem");
            files::write(&file, pem, 0o644)?;
            http.ca_file = Some(file);
        }

        let mut session = Self {
            directory: parse_body(&require_success(http.send(&settings.directory, None)?)?)?,
            account_key: KeyFile::create(system.runner, &work_dir.0.join("account"), account_key)?,
            work_dir,
            http,
            account_url: None,
            nonce: None,
        };
        session.register(settings.email.as_deref())?;
        Ok(session)
    }

    fn register(&mut self, email: Option<&str>) -> Result<()> {
        let contact = Vec::from_iter(email.map(|email| format!("mailto:{email}")));
        // The user has agreed in `acme.agree_to_terms`.
        let request = json!({"termsOfServiceAgreed": true, "contact": contact});
        let account = self.post(&field(&self.directory, "newAccount")?, Some(&request))?;
        let url = location(&account)?;
        self.account_url = Some(url.clone());

        // The server ignores the request's contact if the account exists.
        let known: Vec<String> =
            serde_json::from_value(parse_body(&account)?["contact"].clone()).unwrap_or_default();
        if known != contact {
            self.post(&url, Some(&json!({"contact": contact})))?;
        }
        Ok(())
    }

    /// Obtains a certificate, and returns its chain and its new key as PEM. `publish` gets the
    /// challenge's token, and the answer that the server must find.
    pub(super) fn issue(
        &mut self,
        dns_name: &str,
        publish: &dyn Fn(&str, &str) -> Result<()>,
    ) -> Result<String> {
        let request = json!({"identifiers": [{"type": "dns", "value": dns_name}]});
        let created = self.post(&field(&self.directory, "newOrder")?, Some(&request))?;
        let order_url = location(&created)?;
        let order = parse_body(&created)?;
        for url in items(&order["authorizations"]).filter_map(Value::as_str) {
            self.authorize(url, publish)?;
        }
        self.wait_for_status(&order_url, "ready")?;

        let key = KeyFile::create(self.http.runner, &self.work_dir.0.join("certificate"), None)?;
        let request = json!({"csr": base64url(key.signing_request(dns_name)?)});
        self.post(&field(&order, "finalize")?, Some(&request))?;
        let order = self.wait_for_status(&order_url, "valid")?;
        let chain = self.post(&field(&order, "certificate")?, None)?.body;
        Ok(format!("{chain}\n{}", key.pem))
    }

    fn authorize(&mut self, url: &str, publish: &dyn Fn(&str, &str) -> Result<()>) -> Result<()> {
        let authorization = parse_body(&self.post(url, None)?)?;
        if authorization["status"] == "valid" {
            return Ok(());
        }

        // Challenges of other types may have any form.
        let challenge = items(&authorization["challenges"])
            .find(|challenge| challenge["type"] == "http-01")
            .context(
                "the server does not offer http-01, the only challenge that the gateway answers",
            )?;
        let token = field(challenge, "token")?;
        let thumbprint = base64url(Sha256::digest(self.account_key.jwk()?));
        publish(&token, &format!("{token}.{thumbprint}"))?;

        if challenge["status"] == "pending" {
            let reply = parse_body(&self.post(&field(challenge, "url")?, Some(&json!({})))?)?;
            ensure!(
                reply["status"] != "invalid",
                "the server says invalid: {}",
                detail_of(&reply["error"])
            );
        }
        self.wait_for_status(url, "valid")?;
        Ok(())
    }

    /// Polls an order or an authorization.
    fn wait_for_status(&mut self, url: &str, wanted: &str) -> Result<Value> {
        let runner = self.http.runner;
        let deadline = runner.now() + PENDING_TIMEOUT;
        loop {
            let response = self.post(url, None)?;
            let object = parse_body(&response)?;
            let status = field(&object, "status")?;
            if status == wanted {
                return Ok(object);
            }
            if !["pending", "ready", "processing"].contains(&status.as_str()) {
                let failed = items(&object["challenges"]).find(|part| part["error"].is_object());
                bail!(
                    "the server says {status}: {}",
                    detail_of(&failed.unwrap_or(&object)["error"])
                );
            }

            ensure!(
                runner.now() < deadline,
                "{url} is still {status} after {} s",
                PENDING_TIMEOUT.as_secs()
            );
            let pause = response.retry_after().unwrap_or_default();
            runner.sleep(pause.clamp(SHORTEST_POLL_PAUSE, LONGEST_POLL_PAUSE))?;
        }
    }

    /// Sends a signed request. One without a `payload` only reads.
    fn post(&mut self, url: &str, payload: Option<&Value>) -> Result<Response> {
        let mut response = self.post_once(url, payload)?;
        for _ in 1..NONCE_ATTEMPTS {
            if AcmeProblem::of(&response).kind != "badNonce" {
                break;
            }
            response = self.post_once(url, payload)?;
        }
        require_success(response)
    }

    fn post_once(&mut self, url: &str, payload: Option<&Value>) -> Result<Response> {
        let mut header = json!({"alg": "ES256", "nonce": self.take_nonce()?, "url": url});
        match &self.account_url {
            Some(account) => header["kid"] = json!(account),
            None => header["jwk"] = serde_json::from_str(&self.account_key.jwk()?)?,
        }
        let header = base64url(header.to_string());
        let payload = base64url(payload.map_or_default(Value::to_string));
        let signature = base64url(self.account_key.sign(&format!("{header}.{payload}"))?);

        let body = json!({"protected": header, "payload": payload, "signature": signature});
        let response = self.http.send(url, Some(body.to_string()))?;
        self.nonce = response.header("Replay-Nonce").map(str::to_owned);
        Ok(response)
    }

    fn take_nonce(&mut self) -> Result<String> {
        if let Some(nonce) = self.nonce.take() {
            return Ok(nonce);
        }
        let response =
            require_success(self.http.send(&field(&self.directory, "newNonce")?, None)?)?;
        let nonce = response.header("Replay-Nonce");
        Ok(nonce.context("the server has sent no nonce")?.to_owned())
    }
}

fn require_success(response: Response) -> Result<Response> {
    if (200..300).contains(&response.status) {
        return Ok(response);
    }
    Err(AcmeProblem::of(&response).into())
}

fn parse_body(response: &Response) -> Result<Value> {
    serde_json::from_str(&response.body)
        .context("the server's answer is not JSON: check acme.directory")
}

fn location(response: &Response) -> Result<String> {
    let url = response.header("Location").map(str::to_owned);
    url.context("the server's answer has no Location")
}

fn field(object: &Value, name: &str) -> Result<String> {
    let text = object[name].as_str().map(str::to_owned);
    text.with_context(|| format!("the server's answer has no {name:?}"))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn detail_of(problem: &Value) -> String {
    let detail = problem["detail"].as_str().unwrap_or("no reason is given");
    detail.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests;
