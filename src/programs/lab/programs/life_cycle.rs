//! Ending, pausing and restarting the program of a pod.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;

use super::Program;
use crate::cluster::Lab;
use crate::process;
use crate::program_files::{self, ProgramState};

/// How long a program may take to stop before it is killed, as with `docker stop`.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// How long a killed process, or the runtime of a container, may take to exit.
const KILL_LIMIT: Duration = Duration::from_secs(30);

/// A step in the life of a program. Each does nothing if the program is already in that state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProgramAction {
    /// Ends all processes in the pod with SIGKILL.
    Kill,
    /// Sends SIGTERM, and kills what is left after the program or after 10 s.
    Stop,
    /// Freezes them. The pod's kernel still answers.
    Pause,
    /// Lets them go on.
    Resume,
    /// Starts the program with its address and its data, and waits until it is ready.
    Start,
}

impl Lab {
    /// Changes the state of a pod's program.
    pub fn control_program(&mut self, pod: &str, action: ProgramAction) -> Result<()> {
        self.state().pod(pod)?;
        let state = program_files::state(self.dir(), pod)?;
        let state = state
            .with_context(|| format!("pod {pod} has no `command` or `image` in the lab file"))?;
        let program = Program::read(self, pod)?;

        match (action, state) {
            (ProgramAction::Pause, ProgramState::Running) => program.freeze(self, true),
            (ProgramAction::Resume | ProgramAction::Start, ProgramState::Paused) => {
                program.freeze(self, false)
            }
            (ProgramAction::Kill, _) => program.kill(self, state),
            (ProgramAction::Stop, _) => program.stop(self, state),
            (ProgramAction::Start, ProgramState::Exited) => self.start_programs(&[pod.to_owned()]),
            (ProgramAction::Pause | ProgramAction::Resume | ProgramAction::Start, _) => Ok(()),
        }
    }

    /// Starts or resumes the programs of `pods`. They start together, because each may need the others.
    pub fn start_programs(&mut self, pods: &[String]) -> Result<()> {
        let mut started = Vec::new();
        for pod in pods {
            match program_files::state(self.dir(), pod)? {
                Some(ProgramState::Paused) => Program::read(self, pod)?.freeze(self, false)?,
                Some(ProgramState::Exited) => {
                    let program = Program::read(self, pod)?;
                    program_files::set_paused(self.dir(), pod, false)?;
                    program.start(self)?;
                    started.push(program);
                }
                Some(ProgramState::Running) | None => {}
            }
        }
        started.iter().try_for_each(|program| program.wait_until_ready(self))
    }
}

impl Program {
    fn read(lab: &Lab, pod: &str) -> Result<Self> {
        Ok(serde_json::from_slice(&fs::read(program_files::description(lab.dir(), pod))?)?)
    }

    fn freeze(&self, lab: &Lab, is_frozen: bool) -> Result<()> {
        if let Some((runtime, _)) = self.image {
            let verb = if is_frozen { "pause" } else { "unpause" };
            runtime.output(&[verb, &self.container(lab)], &[])?;
        } else {
            self.signal_all(lab, if is_frozen { Signal::STOP } else { Signal::CONT })?;
        }
        program_files::set_paused(lab.dir(), &self.pod, is_frozen)
    }

    fn stop(&self, lab: &Lab, state: ProgramState) -> Result<()> {
        if state == ProgramState::Paused {
            self.freeze(lab, false)?;
        }

        let main = program_files::process(lab.dir(), &self.pod)?.filter(|main| main.is_alive());
        match (&self.image, main) {
            (Some((runtime, _)), Some(_)) => {
                _ = runtime.output(&["stop", &self.container(lab)], &[])?;
            }
            // A shell does not pass the signal on, so it goes to the program's process group.
            (None, Some(main)) => {
                let group = Pid::from_raw(main.pid).context("the program has no PID")?;
                match kill_process_group(group, Signal::TERM) {
                    Ok(()) | Err(Errno::SRCH) => {}
                    Err(error) => return Err(error.into()),
                }

                // What outlasts the limit is killed below.
                let _too_slow = process::wait_for_group(group, STOP_LIMIT);
            }
            (_, None) => {}
        }
        self.kill(lab, ProgramState::Exited)
    }

    fn kill(&self, lab: &Lab, state: ProgramState) -> Result<()> {
        if let Some((runtime, _)) = self.image {
            if state == ProgramState::Paused {
                self.freeze(lab, false)?;
            }
            if state != ProgramState::Exited {
                runtime.output(&["kill", &self.container(lab)], &[])?;
            }
        } else {
            // A process may fork between the search and the signal.
            while self.signal_all(lab, Signal::KILL)? {}
        }

        program_files::set_paused(lab.dir(), &self.pod, false)?;
        let main = program_files::process(lab.dir(), &self.pod)?;
        main.map_or(Ok(()), |main| main.wait_for_end(KILL_LIMIT))
    }

    /// Returns whether the pod had any process.
    fn signal_all(&self, lab: &Lab, signal: Signal) -> Result<bool> {
        let processes = process::inside(&[lab.namespace(&self.pod)?.inode()?]);
        for process in &processes {
            process.signal(signal)?;
        }

        if signal == Signal::KILL {
            processes.iter().try_for_each(|process| process.wait_for_end(KILL_LIMIT))?;
        }
        Ok(!processes.is_empty())
    }
}
