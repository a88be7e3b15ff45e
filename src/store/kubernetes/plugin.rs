//! Runs the `exec` plug-in of a kubeconfig, which prints an `ExecCredential`.

use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use serde_json::{Value, json};

use super::kubeconfig::Data;
use crate::os::clock::BootInstant;
use crate::os::sys;
use crate::secret::Secret;
use crate::store::net::credentials;

/// How long a plug-in may run before it is killed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A program that prints credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plugin {
    program: PathBuf,
    /// The `exec` section of the kubeconfig.
    settings: Secret<Value>,
    /// The value of `KUBERNETES_EXEC_INFO`.
    info: Secret,
}

/// A running plug-in. It is killed on drop.
pub(super) struct Running {
    child: Child,
    printed: Vec<u8>,
    until: BootInstant,
}

/// The credentials that a plug-in has printed.
pub(super) struct Output {
    pub(super) token: Option<Data>,
    pub(super) certificate: Option<Data>,
    pub(super) key: Option<Data>,
    /// How long they are valid by this host's clock. If that is wrong, a refusal of the server starts the plug-in again.
    pub(super) lifetime: Option<Duration>,
}

impl Plugin {
    /// Parses the `exec` section of a kubeconfig in `folder`. Returns `None` if it names no program.
    pub(super) fn parse(
        exec: &Value,
        folder: &Path,
        cluster: &Value,
        authority: Option<&Data>,
    ) -> Result<Option<Self>, String> {
        let Some(command) = exec["command"].as_str() else { return Ok(None) };
        let mut spec = json!({ "interactive": false });
        if exec["provideClusterInfo"] == true {
            let mut extensions = cluster["extensions"].as_array().into_iter().flatten();
            let config = extensions.find(|entry| entry["name"] == "client.authentication.k8s.io/exec");
            spec["cluster"] = json!({
                "server": cluster["server"],
                "tls-server-name": cluster["tls-server-name"],
                "insecure-skip-tls-verify": cluster["insecure-skip-tls-verify"],
                "proxy-url": cluster["proxy-url"],
                "certificate-authority-data": authority.map(Data::read).transpose()?.map(|pem| BASE64_STANDARD.encode(pem)),
                "config": config.map(|entry| &entry["extension"]),
            });
        }
        let info = json!({ "apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": spec });
        let program = if command.contains('/') { folder.join(command) } else { command.into() };
        Ok(Some(Self { program, settings: Secret::new(exec.clone()), info: Secret::new(info.to_string()) }))
    }

    /// Starts the plug-in unless it is `running`. Returns its output if it has ended, and `None` at once otherwise.
    pub(super) fn poll(&self, running: &mut Option<Running>) -> Result<Option<Output>, String> {
        let failed = |why: &str| format!("the plug-in '{}' of the kubeconfig {why}", self.program.display());
        let broken = |error: io::Error| failed(&format!("cannot be run: {}", sys::words(&error)));
        let mut run = running.take().map_or_else(|| self.start(), Ok).map_err(broken)?;
        // If SIGCHLD is ignored, the status is lost, and the output decides.
        let status = run.child.try_wait().unwrap_or_else(|_| Some(std::process::ExitStatus::default()));
        if let Some(stdout) = &mut run.child.stdout {
            // The pipe does not block. What was read before that error is kept.
            match credentials::read_output(stdout, &mut run.printed) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => return Err(failed(&error.to_string())),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(broken(error)),
                _ => {}
            }
        }
        match status {
            Some(status) if status.success() => {
                Output::parse(&run.printed).map(Some).ok_or_else(|| failed("has printed no credentials"))
            }
            Some(status) => Err(failed(&format!("has failed ({status})"))),
            None if run.until.left().is_zero() => Err(failed("has not ended within a minute")),
            None => {
                *running = Some(run);
                Ok(None)
            }
        }
    }

    fn start(&self) -> io::Result<Running> {
        let list = |name: &str| self.settings.expose()[name].as_array().into_iter().flatten();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let mut command = Command::new(&self.program);
        command
            .args(list("args").map(text))
            .envs(list("env").map(|entry| (text(&entry["name"]), text(&entry["value"]))));
        // Standard input belongs to the command under the lock.
        command.env("KUBERNETES_EXEC_INFO", self.info.expose()).stdin(Stdio::null()).stdout(Stdio::piped());
        let run = Running {
            child: crate::os::process::spawn_helper(&mut command)?,
            printed: Vec::new(),
            until: BootInstant::now().after(TIMEOUT),
        };
        if let Some(stdout) = &run.child.stdout {
            fcntl(stdout.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        Ok(run)
    }
}

impl Output {
    fn parse(printed: &[u8]) -> Option<Self> {
        let status = &serde_json::from_slice::<Value>(printed).ok()?["status"];
        let text = |name: &str| status[name].as_str().filter(|text| !text.is_empty());
        let [token, certificate, key] = ["token", "clientCertificateData", "clientKeyData"]
            .map(|name| text(name).map(|text| Data::Inline(Secret::new(text.to_owned()))));
        let end = text("expirationTimestamp").and_then(|end| end.parse::<jiff::Timestamp>().ok());
        let lifetime = end.map(|end| end.duration_since(jiff::Timestamp::now()).try_into().unwrap_or_default());
        (token.is_some() || certificate.is_some()).then_some(Self { token, certificate, key, lifetime })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A plug-in that has become another user cannot be killed, and a wait for it could last forever.
        if crate::os::process::kill_helper(&mut self.child).is_ok() {
            let _ = self.child.wait();
        }
    }
}
