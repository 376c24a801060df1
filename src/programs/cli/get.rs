//! `weft get`: the applied objects, and kubectl's names for them.

use std::io::Write;

use anyhow::{Context as _, Result, ensure};
use api::applied::ObjectId;
use clap::{Args, ValueEnum};
use plan::inputs::applied::is_namespaced;
use serde_json::{Value, json};

use super::args::TargetArgs;
use super::table::Table;

/// The kinds that can be applied, with their short names.
const KINDS: [(&str, &str); 34] = [
    ("Service", "svc"),
    ("ServiceExport", "svcex"),
    ("NetworkPolicy", "netpol"),
    ("EgressAddress", ""),
    ("Ingress", "ing"),
    ("IngressClass", ""),
    ("GatewayClass", "gc"),
    ("Gateway", "gtw"),
    ("ListenerSet", "lset"),
    ("HTTPRoute", ""),
    ("GRPCRoute", ""),
    ("TLSRoute", ""),
    ("TCPRoute", ""),
    ("UDPRoute", ""),
    ("ReferenceGrant", "refgrant"),
    ("BackendTLSPolicy", "btlspolicy"),
    ("Secret", ""),
    ("ConfigMap", "cm"),
    ("Pod", "po"),
    ("Namespace", "ns"),
    ("Node", "no"),
    ("Endpoints", "ep"),
    ("EndpointSlice", ""),
    ("ServiceCIDR", ""),
    ("ClusterNetworkPolicy", "cnp"),
    ("AdminNetworkPolicy", "anp"),
    ("BaselineAdminNetworkPolicy", "banp"),
    ("Deployment", "deploy"),
    ("StatefulSet", "sts"),
    ("DaemonSet", "ds"),
    ("ReplicaSet", "rs"),
    ("ReplicationController", "rc"),
    ("Job", ""),
    ("CronJob", "cj"),
];

/// List the objects that were stored with `weft apply`
///
/// `weft objects` also lists those from the manifests directory, and `weft pods` the running pods.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo weft get -A\n  sudo weft get service web -o yaml")]
pub(super) struct GetArgs {
    /// KIND[,KIND...], KIND NAME... or KIND/NAME... [default: all]
    objects: Vec<String>,
    /// The namespace [default: default]
    #[arg(short, long)]
    namespace: Option<String>,
    /// List the objects of all namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Print the values of Secrets
    #[arg(long)]
    show_secrets: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    output: Format,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Table,
    Json,
    Yaml,
    Name,
}

/// Resolves a kind, its plural or its short name.
pub(super) fn kind_of(word: &str) -> Result<&'static str> {
    let word = word.to_lowercase();
    let found = KINDS.into_iter().find(|(kind, short)| {
        let kind = kind.to_lowercase();
        let plurals = [format!("{kind}s"), format!("{kind}es"), kind.replace("policy", "policies")];
        word == kind || plurals.contains(&word) || (!short.is_empty() && word == *short)
    });
    Ok(found
        .with_context(|| {
            format!("unknown kind {word:?}; use one such as service, networkpolicy or ingress")
        })?
        .0)
}

/// Reads `KIND NAME...` or `KIND/NAME...`.
pub(super) fn named(words: &[String], namespace: Option<&str>) -> Result<Vec<ObjectId>> {
    let common = words.first().filter(|word| !word.contains('/'));
    let id = |word: &String| {
        let pair = common.map_or_else(|| word.split_once('/'), |kind| Some((kind, word)));
        let (kind, name) = pair.with_context(|| format!("expected KIND/NAME, got {word:?}"))?;
        let kind = kind_of(kind)?;
        let namespace = if is_namespaced(kind) { namespace.unwrap_or("default") } else { "" };
        Ok(ObjectId {
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    };
    words.iter().skip(common.iter().len()).map(id).collect()
}

pub(super) fn yaml(object: &Value) -> Result<String> {
    Ok(serde_saphyr::to_string(object)?)
}

pub(super) fn run(arguments: &GetArgs, out: &mut impl Write) -> Result<()> {
    let GetArgs { objects: words, namespace, all_namespaces, .. } = arguments;
    let wanted = named(words, namespace.as_deref())?;
    let kinds = words.first().filter(|word| wanted.is_empty() && *word != "all");
    let kinds: Option<Vec<_>> =
        kinds.map(|word| word.split(',').map(kind_of).collect()).transpose()?;
    let mut all = arguments.target.admin()?.applied(arguments.show_secrets)?.objects;
    all.retain(|applied| {
        (*all_namespaces
            || ["", namespace.as_deref().unwrap_or("default")]
                .contains(&applied.id.namespace.as_str()))
            && kinds.as_ref().is_none_or(|kinds| kinds.contains(&applied.id.kind.as_str()))
            && (wanted.is_empty() || wanted.contains(&applied.id))
    });
    for id in &wanted {
        ensure!(
            all.iter().any(|applied| applied.id == *id),
            "{id} not found among the applied objects"
        );
    }
    let document = match &all[..] {
        [one] if wanted.len() == 1 => one.object.clone(),
        all => {
            json!({ "apiVersion": "v1", "kind": "List", "items": Vec::from_iter(all.iter().map(|applied| &applied.object)) })
        }
    };
    match arguments.output {
        Format::Json => writeln!(out, "{document:#}")?,
        Format::Yaml => write!(out, "{}", yaml(&document)?)?,
        Format::Name => all.iter().try_for_each(|applied| writeln!(out, "{}", applied.id))?,
        Format::Table => {
            let mut table = Table::new(["NAMESPACE", "NAME", "APPLIED ON", "CONFLICT"]);
            for applied in all {
                table.row([
                    applied.id.namespace.clone(),
                    applied.id.to_string(),
                    applied.writer,
                    applied.conflict.unwrap_or_default(),
                ]);
            }
            write!(out, "{table}")?;
        }
    }
    Ok(())
}
