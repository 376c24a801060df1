//! The commands and container images that a lab file runs in its pods.

mod life_cycle;

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::num::NonZeroU16;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use cni::netns::Netns;
use serde::{Deserialize, Serialize};

pub use self::life_cycle::ProgramAction;
use super::cluster::Lab;
use super::process::{self, ProcessId};
use super::wait::Wait;
use super::{daemon, hosts, program_files};

/// How long a program without a readiness check must run, so that an immediate failure is noticed.
const SETTLE_TIME: Duration = Duration::from_millis(500);

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Names the private directory of a program, and says where a container has it.
const DATA_VARIABLE: &str = "WEFT_DATA";
const DATA_IN_CONTAINER: &str = "/weft-data";

/// The empty image of the container that holds a pod's namespace for Docker.
const PAUSE_IMAGE: &str = "weft-lab-pause";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a shell command, or a list of a program and its arguments")]
pub(super) enum Words {
    Shell(String),
    List(Vec<String>),
}

impl Words {
    pub(super) fn to_vec(&self) -> Vec<&str> {
        match self {
            Self::Shell(line) => vec!["sh", "-c", line],
            Self::List(words) => words.iter().map(String::as_str).collect(),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    /// The pod's address accepts a TCP connection.
    Port(NonZeroU16),
    /// A command succeeds in the pod, or in its container.
    Command(Words),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Runtime {
    Podman,
    Docker,
}

impl Runtime {
    fn name(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Docker => "docker",
        }
    }

    /// Returns the `wanted` runtime or the first one, if it has `image`.
    pub(super) fn with_image(wanted: Option<Self>, image: &str) -> Result<Self> {
        let mut errors = Vec::new();
        for runtime in
            wanted.map_or_else(|| vec![Self::Podman, Self::Docker], |runtime| vec![runtime])
        {
            match runtime.output(&["image", "inspect", "--", image], &[]) {
                Ok(_) => return Ok(runtime),
                Err(why) => errors.push(format!("{why:#}")),
            }
        }
        bail!("the image {image} is not available; pull or build it first ({})", errors.join("; "))
    }

    fn output(self, arguments: &[&str], input: &[u8]) -> Result<String> {
        let mut command = Command::new(self.name());
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("cannot run {}", self.name()))?;
        child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input))?;
        let output = child.wait_with_output()?;
        ensure!(
            output.status.success(),
            "{}: {}",
            self.name(),
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

/// What runs in one pod. The lab stores it, to start it again.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Program {
    pub(super) pod: String,
    pub(super) words: Vec<String>,
    pub(super) image: Option<(Runtime, String)>,
    /// Further options of the runtime's `run`.
    pub(super) options: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) check: Option<Check>,
    pub(super) timeout: Duration,
    pub(super) working_dir: PathBuf,
    /// The process that has created the lab. It tells the containers of labs with one name apart.
    pub(super) creator: u32,
}

impl Program {
    fn container(&self, lab: &Lab) -> String {
        format!("weft-{}-{}-{}", lab.state().config.name, self.pod, self.creator)
    }

    fn uses_docker(&self) -> bool {
        matches!(self.image, Some((Runtime::Docker, _)))
    }

    /// Call this before the pod is added. Docker can join only the namespace of another container, so
    /// the pod gets that of one in which the host's `sleep` runs.
    pub(super) fn prepare_namespace(&self, lab: &Lab) -> Result<()> {
        if !self.uses_docker() {
            return Ok(());
        }
        let (docker, name) = (Runtime::Docker, self.container(lab) + "-pause");
        if Runtime::with_image(Some(docker), PAUSE_IMAGE).is_err() {
            // Two zero blocks are an empty tar archive.
            docker.output(&["import", "-", PAUSE_IMAGE], &[0; 1024])?;
        }
        let directories = ["/bin", "/lib", "/lib64", "/usr"]
            .into_iter()
            .filter(|directory| Path::new(directory).exists());
        let volumes = Vec::from_iter(
            directories.map(|directory| format!("--volume={directory}:{directory}:ro")),
        );
        let mut run =
            vec!["run", "--detach", "--rm", "--network=none", "--security-opt=label=disable"];
        run.extend(volumes.iter().map(String::as_str));
        run.extend(["--name", &name, "--hostname", &self.pod, PAUSE_IMAGE, "sleep", "infinity"]);
        docker.output(&run, &[])?;
        let pin = || {
            let pid = docker.output(&["inspect", "--format={{.State.Pid}}", &name], &[])?;
            let netns = Netns::open(&PathBuf::from(format!("/proc/{pid}/ns/net")))?;
            anyhow::Ok(netns.pin(&lab.dir().join("ns").join(&self.pod))?)
        };
        pin().or_else(|error| docker.output(&["kill", &name], &[]).and(Err(error)))
    }

    pub(super) fn start(&self, lab: &mut Lab) -> Result<()> {
        // Only its owner can enter the lab's directory, and a container may run as any user.
        let data = program_files::data(lab.dir(), &self.pod);
        if !data.exists() {
            fs::create_dir_all(&data)?;
            fs::set_permissions(&data, Permissions::from_mode(0o777))?;
        }
        fs::write(program_files::description(lab.dir(), &self.pod), serde_json::to_vec(self)?)?;

        let mut command = match &self.image {
            Some((runtime, image)) => self.run_container(lab, *runtime, image)?,
            None => self.exec(lab),
        };
        let log = program_files::log(lab.dir(), &self.pod);
        let log = File::options().create(true).append(true).open(log)?;
        command.args(&self.words).current_dir(&self.working_dir).process_group(0);
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let process = ProcessId::of(child.id())?;
        lab.children.insert(self.pod.clone(), child);
        program_files::save(lab.dir(), &self.pod, process)
    }

    fn run_container(&self, lab: &Lab, runtime: Runtime, image: &str) -> Result<Command> {
        let (mut command, name) = (Command::new(runtime.name()), self.container(lab));
        command.args(["run", "--rm", "--pull=never", "--name", &name]);
        match runtime {
            Runtime::Podman => {
                let netns = lab.namespace(&self.pod)?;
                command
                    .arg(format!("--network=ns:{}", netns.path().display()))
                    .args(["--hostname", &self.pod])
            }
            Runtime::Docker => command.arg(format!("--network=container:{name}-pause")),
        };
        let resolv_conf =
            hosts::resolv_conf_of(lab.dir(), &lab.state().pod(&self.pod)?.1.namespace);
        for (file, name) in [(hosts(lab.dir()), "hosts"), (resolv_conf, "resolv.conf")] {
            command.arg(format!("--volume={}:/etc/{name}:ro,z", file.display()));
        }
        let data = program_files::data(lab.dir(), &self.pod);
        command.arg(format!("--volume={}:{DATA_IN_CONTAINER}:z", data.display()));
        command.arg(format!("--env={DATA_VARIABLE}={DATA_IN_CONTAINER}"));
        command.args(self.env.iter().map(|(key, value)| format!("--env={key}={value}")));
        command.args(&self.options).args(["--", image]);
        Ok(command)
    }

    /// Returns the start of a command that runs beside the program.
    fn exec(&self, lab: &Lab) -> Command {
        let mut command;
        if let Some((runtime, _)) = self.image {
            command = Command::new(runtime.name());
            command.args(["exec", &self.container(lab)]);
        } else {
            command = Command::new(lab.dir().join("bin/weft"));
            command.args(["lab", "exec", &self.pod, "--"]).envs(&self.env);
            command.env(DATA_VARIABLE, program_files::data(lab.dir(), &self.pod));
            command
                .env("WEFT_LAB", &lab.state().config.name)
                .env("WEFT_LAB_DIR", lab.dir().with_file_name(""));
        }
        command
    }

    /// Waits until the started program is ready.
    pub(super) fn wait_until_ready(&self, lab: &mut Lab) -> Result<()> {
        let (mut attempt, mut running_since, mut next_check) = (None, None, Instant::now());
        let ready = lab.interrupt.clone().wait_for(self.timeout, || {
            let has_ended = self.has_ended(lab)?;
            if Instant::now() >= next_check {
                next_check = Instant::now() + CHECK_INTERVAL;
                let is_ready = match &self.check {
                    // A program that has ended may have left a daemon behind.
                    Some(check) => self.passes(lab, check, &mut attempt)?,
                    None if has_ended => true,
                    None => {
                        self.is_running(lab)?
                            && running_since.get_or_insert_with(Instant::now).elapsed()
                                > SETTLE_TIME
                    }
                };
                if is_ready {
                    return Ok(Wait::Done(()));
                }
            }
            Ok(Wait::NotYet("it is not ready".to_owned()))
        });
        ready.map_err(|why| self.failure(lab, &why))
    }

    /// Fails if the program has failed since it was ready.
    pub(super) fn check_status(&self, lab: &mut Lab) -> Result<()> {
        self.has_ended(lab).map(drop).map_err(|why| self.failure(lab, &why))
    }

    /// Fails if it has ended without success.
    fn has_ended(&self, lab: &mut Lab) -> Result<bool> {
        match lab.children.get_mut(&self.pod).map(Child::try_wait).transpose()?.flatten() {
            Some(status) if !status.success() => bail!("it has ended with {status}"),
            status => Ok(status.is_some()),
        }
    }

    fn failure(&self, lab: &Lab, why: &anyhow::Error) -> anyhow::Error {
        let mut logs = daemon::log_tail(&program_files::log(lab.dir(), &self.pod));
        if self.check_log(lab).metadata().is_ok_and(|metadata| metadata.len() > 0) {
            logs += &format!(
                "\nand that of its readiness check with\n{}",
                daemon::log_tail(&self.check_log(lab))
            );
        }
        anyhow!("the program of pod {} has failed: {why:#}; its log ends with\n{logs}", self.pod)
    }

    fn check_log(&self, lab: &Lab) -> PathBuf {
        program_files::log(lab.dir(), &self.pod).with_extension("check")
    }

    fn is_running(&self, lab: &Lab) -> Result<bool> {
        let is_program = |process: &&ProcessId| {
            // A runtime's own process prepares the container in its namespace.
            let name = fs::read_to_string(format!("/proc/{}/comm", process.pid));
            name.is_ok_and(|name| !name.starts_with("runc:"))
        };
        let inside = process::inside(&[lab.namespace(&self.pod)?.inode()?]);
        Ok(inside.iter().filter(is_program).count() > usize::from(self.uses_docker()))
    }

    /// `attempt` is the command of the check while that runs, with its deadline.
    fn passes(
        &self,
        lab: &Lab,
        check: &Check,
        attempt: &mut Option<(Child, Instant)>,
    ) -> Result<bool> {
        match (check, &mut *attempt) {
            (Check::Port(port), _) => {
                let addresses = &lab.state().pod(&self.pod)?.1.addresses;
                let accepts = |ip: &_| {
                    TcpStream::connect_timeout(&SocketAddr::new(*ip, port.get()), CHECK_INTERVAL)
                        .is_ok()
                };
                return Ok(lab.namespace(&self.pod)?.run(|| addresses.iter().any(accepts))?);
            }
            (Check::Command(_), Some((child, deadline))) => match child.try_wait()? {
                Some(status) if status.success() => return Ok(true),
                Some(_) => *attempt = None,
                None if Instant::now() > *deadline => child.kill()?,
                None => {}
            },
            (Check::Command(words), None) => {
                let log = File::options().create(true).append(true).open(self.check_log(lab))?;
                let mut command = self.exec(lab);
                command.args(words.to_vec()).current_dir(&self.working_dir);
                let child =
                    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
                *attempt = Some((child, Instant::now() + CHECK_TIMEOUT));
            }
        }
        Ok(false)
    }
}
