//! `weft lab exec` and `weft lab logs`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result};
use lab::{
    Labs, Namespace, fake_id_changes, hosts, namespace_in, program_files, resolv_conf_of,
    run_in_foreground, sandbox,
};
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::json;

use super::{enter, run};
use crate::args::OutputArgs;

pub(super) fn exec(
    labs: &Labs,
    name: &str,
    (place, words): (&str, &[OsString]),
    output: &OutputArgs,
    out: &mut impl Write,
) -> Result<ExitCode> {
    let (state, dir) = (labs.read(name)?, labs.dir(name));
    enter(&state)?;
    let (program, arguments) = words.split_first().context("no command")?;
    let (mut command, namespace) = (Command::new(program), namespace_in(&dir, &state, place)?);
    namespace.start_inside(command.args(arguments), false)?;
    // An ordinary user appears as root in there, whose labs are elsewhere.
    command.env("WEFT_LAB", name).env("WEFT_LAB_DIR", dir.with_file_name(""));
    // A test may have started the lab with a `weft` that is not in the search path.
    if let Some(mut path) = std::env::var_os("PATH") {
        path.push(":");
        path.push(dir.join("bin"));
        command.env("PATH", path);
    }
    if let Ok((_, pod)) = state.pod(place) {
        Namespace::show_resolv_conf(&mut command, &resolv_conf_of(&dir, &pod.namespace))?;
        sandbox::set_hostname(place).context("cannot set the pod's host name")?;
    }
    if let Err(error) = sandbox::mount_hosts(&hosts(&dir)) {
        eprintln!("weft: node and pod names will not resolve: {error:#}");
    } else if let Err(error) = sandbox::mount_sysfs(&namespace, &dir) {
        eprintln!("weft: /sys will show the interfaces of this machine: {error}");
    }
    if let Some(Err(error)) = state.holder.map(|_| fake_id_changes()) {
        eprintln!("weft: programs that change their user will fail: {error}");
    }
    let failed = || format!("cannot run {}", program.to_string_lossy());
    if !output.is_json() {
        // `exec` returns only on failure.
        return Err(command.exec()).with_context(failed);
    }
    let [stdout, stderr] = [scratch_file()?, scratch_file()?];
    command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let code = run::code_of(run_in_foreground(command).with_context(failed)?);

    let [stdout, stderr] = [contents(stdout)?, contents(stderr)?];
    output.print(&json!({ "exit_code": code, "stdout": stdout, "stderr": stderr }), out, |_| {
        Ok(())
    })?;
    Ok(code.into())
}

/// Unlike a pipe, it needs no reader while the command runs.
pub(super) fn scratch_file() -> io::Result<File> {
    Ok(memfd_create("output", MemfdFlags::CLOEXEC)?.into())
}

pub(super) fn contents(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) fn logs(
    labs: &Labs,
    name: &str,
    pod: &str,
    output: &OutputArgs,
    out: &mut impl Write,
) -> Result<()> {
    labs.read(name)?.pod(pod)?;
    let running = program_files::is_running(&labs.dir(name), pod)?;
    let running = running
        .with_context(|| format!("pod {pod} has no `command` or `image` in the lab file"))?;
    let file = program_files::log(&labs.dir(name), pod);
    let log = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let report = json!({ "running": running, "file": file, "log": String::from_utf8_lossy(&log) });
    output.print(&report, out, |out| out.write_all(&log))
}
