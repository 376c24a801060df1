//! `weft apply`, `diff` and `delete`: changes to the objects that all nodes share.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use admin_client::Admin;
use anyhow::{Result, anyhow, bail, ensure};
use api::applied::{ApplyRequest, BYTES_MAX, DeleteRequest, ObjectId, Outcome, Replication};
use clap::Args;
use conf::cluster::gateway::Kind;
use conf::cluster::parse::{documents, parse};
use conf::source::scan::Found;
use conf::text::{decode, escape_lines};
use plan::inputs::applied::{identify, prepare, record_age};
use serde_json::{Value, json};
use similar::TextDiff;

use super::args::{TargetArgs, ViewArgs};
use super::get::{named, yaml};
use super::ingress::{complaints, unsupported};

#[derive(Debug, Args)]
struct FileArgs {
    /// A manifest file, a directory of them, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    filename: Vec<PathBuf>,
    /// The namespace of the objects that have none [default: default]
    #[arg(short, long)]
    namespace: Option<String>,
}

#[derive(Debug, Args)]
struct WaitArgs {
    /// Wait until every reachable node has stored the change, and list the nodes
    #[arg(long)]
    wait: bool,
    /// How long to wait
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u16,
}

/// Create or replace Services, policies and other objects on all nodes
///
/// For clusters without Kubernetes. Either all objects are valid and stored, or nothing changes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo weft apply -f web.yaml --wait\n  sudo weft apply -f manifests/ --dry-run"
)]
#[command(mut_arg("filename", |argument| argument.required(true)))]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    files: FileArgs,
    /// Validate the objects without storing them
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    view: ViewArgs,
}

/// Show what `weft apply` would change
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  sudo weft diff -f web.yaml\n\nExit codes: 0 no differences, 1 differences, 2 error."
)]
#[command(mut_arg("filename", |argument| argument.required(true)))]
pub(super) struct DiffArgs {
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    target: TargetArgs,
}

/// Delete applied objects from all nodes
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo weft delete service web\n  sudo weft delete -f web.yaml --wait"
)]
pub(super) struct DeleteArgs {
    /// KIND NAME... or KIND/NAME...
    #[arg(required_unless_present = "filename", conflicts_with = "filename")]
    objects: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// Succeed if an object does not exist
    #[arg(long)]
    ignore_not_found: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    view: ViewArgs,
}

impl FileArgs {
    fn read(&self, dry_run: bool) -> Result<ApplyRequest> {
        let mut files = Vec::new();
        for path in &self.filename {
            if path.as_os_str() == "-" {
                let mut bytes = Vec::new();
                io::stdin().take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
                let text = decode(&bytes)
                    .map_err(|error| anyhow!("stdin:{}: invalid {}", error.line, error.encoding))?;
                files.push(("stdin".to_owned(), text));
                continue;
            }
            for found in conf::source::read(path).map_err(anyhow::Error::msg)? {
                let name = |file| {
                    if path.is_dir() { path.join(file) } else { path.clone() }.display().to_string()
                };
                match found {
                    Found::Text { file, text } => files.push((name(file), text)),
                    Found::Unreadable { file, reason } => bail!("{}: {reason}", name(file)),
                    Found::Gone { .. } => {}
                }
            }
        }
        ensure!(
            files.iter().map(|(_, text)| text.len()).sum::<usize>() <= BYTES_MAX,
            "the files exceed {BYTES_MAX} bytes"
        );
        Ok(ApplyRequest { files, namespace: self.namespace.clone(), dry_run })
    }
}

pub(super) fn apply(arguments: &ApplyArgs, out: &mut impl Write) -> Result<()> {
    let (request, admin) =
        (arguments.files.read(arguments.dry_run)?, arguments.view.target.admin()?);
    let suffix = if arguments.dry_run { " (dry run)" } else { "" };
    let mut outcomes = admin.apply(&request)?;
    add_ingress_warnings(&admin, &request, &mut outcomes)?;
    let replaced = || {
        let again = admin.apply(&ApplyRequest { dry_run: true, ..request })?.into_iter();
        Ok(again.filter(|outcome| outcome.versions.is_some()).map(|outcome| outcome.id).collect())
    };
    report(&admin, (&outcomes, suffix), (&arguments.wait, replaced), &arguments.view, out)
}

/// Checks the request's objects for the proxy together with those that are already applied.
fn add_ingress_warnings(
    admin: &Admin,
    request: &ApplyRequest,
    outcomes: &mut [Outcome],
) -> Result<()> {
    let is_checked =
        |kind: &str| ["Ingress", "ConfigMap"].contains(&kind) || Kind::named(kind).is_some();
    if !outcomes.iter().any(|outcome| is_checked(&outcome.id.kind)) {
        return Ok(());
    }
    let mut objects = BTreeMap::from_iter(
        admin.applied(true)?.objects.into_iter().map(|applied| (applied.id, applied.object)),
    );
    let submitted = prepare(request).map_err(anyhow::Error::msg)?.into_iter();
    for (id, mut object) in
        submitted.filter_map(|submitted| Some((submitted.id, submitted.object?)))
    {
        record_age(&mut object, objects.get(&id).unwrap_or_default(), None);
        objects.insert(id, object);
    }
    // The check does not know the node's Service range.
    for spec in objects.values_mut().filter_map(|object| object.get_mut("spec")?.as_object_mut()) {
        if spec.get("clusterIP").is_some_and(|address| address != "None") {
            spec.retain(|key, _| {
                !["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"].contains(&key.as_str())
            });
        }
    }
    let files = objects.iter().map(|(id, object)| (id.key(), object.to_string()));
    let checked = ingress::check(files.chain(admin.import_objects()?.files));
    for Outcome { id, warnings, .. } in outcomes {
        let name =
            conf::cluster::ObjectName::new(id.namespace.as_str(), id.name.as_str()).to_string();
        if let Some(own) =
            checked.gateway_api.iter().find(|own| own.kind == id.kind && own.name == name)
        {
            warnings.extend(own.status.faults());
            warnings.extend(own.status.warnings.iter().chain(&own.status.skipped).cloned());
        } else if id.kind == "Ingress" {
            warnings.extend(complaints(&checked, &name));
        } else if let Some(object) = objects.get(id).filter(|_| id.kind == "ConfigMap") {
            let own = checked
                .configmap
                .iter()
                .filter(|finding| !object["data"][&finding.annotation].is_null());
            warnings
                .extend(unsupported(&Vec::from_iter(own.cloned()), "all routes for ingress-nginx"));
        }
    }
    Ok(())
}

pub(super) fn delete(arguments: &DeleteArgs, out: &mut impl Write) -> Result<()> {
    let namespace = arguments.files.namespace.as_deref();
    let mut objects = named(&arguments.objects, namespace)?;
    for (file, text) in arguments.files.read(false)?.files {
        let manifests = parse(&text);
        if let Some(problem) = manifests
            .refused
            .iter()
            .filter(|refusal| refusal.title.kind.is_empty())
            .flat_map(|refusal| &refusal.problems)
            .next()
        {
            bail!("{file}:{}: {problem}", problem.line);
        }
        for document in documents(&text) {
            let id = identify(&json!(document), namespace)
                .map_err(|why| anyhow!("{file}:{}: {why}", document.line()))?;
            // `apply` has ignored the other kinds.
            objects.extend(super::get::kind_of(&id.kind).is_ok().then_some(id));
        }
    }
    ensure!(!objects.is_empty(), "no objects were named");
    let admin = arguments.view.target.admin()?;
    let outcomes =
        admin.delete(&DeleteRequest { objects, ignore_not_found: arguments.ignore_not_found })?;
    let replaced = || {
        let present = admin.applied(false)?.objects.into_iter().map(|applied| applied.id);
        Ok(present.filter(|id| outcomes.iter().any(|outcome| outcome.id == *id)).collect())
    };
    report(&admin, (&outcomes, ""), (&arguments.wait, replaced), &arguments.view, out)
}

/// `replaced` returns the objects that no longer are as the command has left them.
fn report(
    admin: &Admin,
    (outcomes, suffix): (&[Outcome], &str),
    (wait, replaced): (&WaitArgs, impl FnOnce() -> Result<Vec<ObjectId>>),
    view: &ViewArgs,
    out: &mut impl Write,
) -> Result<()> {
    for Outcome { id, warnings, .. } in outcomes {
        warnings.iter().for_each(|warning| {
            eprintln!("{}", escape_lines(&format!("warning: {id}: {warning}")));
        });
    }
    let deadline = Instant::now() + Duration::from_secs(wait.timeout.into());
    let nodes = loop {
        let nodes = if wait.wait { admin.replication()? } else { [].into() };
        if Instant::now() >= deadline || nodes.values().all(|state| *state != Replication::Differs)
        {
            break nodes;
        }
        super::cni::pause();
    };
    let lost = Vec::from_iter(
        wait.wait.then(replaced).transpose()?.iter().flatten().map(ToString::to_string),
    );
    ensure!(
        lost.is_empty(),
        "a concurrent change has replaced {}: see `weft get`, and repeat this command to override it",
        lost.join(", ")
    );
    let having = |state| {
        Vec::from_iter(nodes.iter().filter(|node| *node.1 == state).map(|node| node.0.as_str()))
            .join(", ")
    };
    view.output.print(&json!({ "objects": outcomes, "nodes": nodes }), out, |out| {
        for Outcome { id, action, .. } in outcomes {
            writeln!(out, "{id} {}{suffix}", format!("{action:?}").to_lowercase())?;
        }
        let lines = [
            (Replication::Current, "stored on"),
            (Replication::Unreachable, "unreachable, updated on their return:"),
        ];
        let mut lines = lines
            .into_iter()
            .map(|(state, text)| (text, having(state)))
            .filter(|group| !group.1.is_empty());
        lines.try_for_each(|(text, names)| writeln!(out, "{text} {names}"))
    })?;
    for (state, text) in [
        (Replication::Differs, "has not reached"),
        (Replication::TooOld, "needs a newer release on"),
    ] {
        ensure!(having(state).is_empty(), "the change is stored, but {text} {}", having(state));
    }
    Ok(())
}

pub(super) fn diff(arguments: &DiffArgs, out: &mut impl Write) -> ExitCode {
    let mut print = || {
        let mut differs = false;
        for outcome in arguments.target.admin()?.apply(&arguments.files.read(true)?)? {
            let Some([before, after]) = outcome.versions else { continue };
            let text =
                |object: &Value| if object.is_null() { Ok(String::new()) } else { yaml(object) };
            let (before, after, key) = (text(&before)?, text(&after)?, outcome.id.key());
            let diff = TextDiff::from_lines(&before, &after);
            write!(
                out,
                "{}",
                diff.unified_diff().header(&format!("applied/{key}"), &format!("new/{key}"))
            )?;
            differs = true;
        }
        out.flush()?;
        anyhow::Ok(u8::from(differs))
    };
    ExitCode::from(print().unwrap_or_else(|error| {
        eprintln!("weft: {}", escape_lines(&format!("{error:#}")));
        2
    }))
}
