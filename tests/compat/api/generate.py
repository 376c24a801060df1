#!/usr/bin/env python3
"""Generates the files beside it (except mod.rs) from rustdoc JSON. Usage: generate.py DOC_DIR"""

import collections
import json
import pathlib
import sys
import textwrap

# A type is checked under its first path, so the crates that define types precede those that re-export them.
CRATES = ["bench", "cni", "objects", "conf", "dns", "ipam", "overlay", "vswitch", "clusterset", "flowlog",
          "proxy", "share", "weft"]
TYPES = ("struct", "enum", "trait", "type_alias")
PRELUDE = {"Option", "Result", "Vec", "String", "Box", "Default", "This", "Future"}
MET_BY_U8 = ["Send", "Sync", "Sized", "Copy", "Clone", "Ord", "Debug", "Display", "Serialize", "DeserializeOwned"]
# Public modules of foreign types, by the prefix of the path where they are defined.
FOREIGN = {
    "core::net": "std::net", "std::net": "std::net", "core::time": "std::time",
    "std::time": "std::time", "std::path": "std::path", "std::io": "std::io",
    "core::fmt": "std::fmt", "alloc::sync": "std::sync", "core::ops": "std::ops",
    "alloc::collections": "std::collections", "std::process": "std::process",
    "std::os::fd": "std::os::fd", "std::ffi": "std::ffi", "std::fs": "std::fs",
    "alloc::borrow": "std::borrow", "core::num": "std::num", "ipnetwork": "ipnetwork",
    "anyhow": "anyhow", "serde_json::value": "serde_json", "std::sync::poison": "std::sync",
    "tokio::sync::watch": "tokio::sync::watch", "tokio::sync::notify": "tokio::sync",
    "jiff::timestamp": "jiff", "bytes::bytes": "bytes", "tokio::sync::mpsc::bounded": "tokio::sync::mpsc",
    "tokio::sync::broadcast": "tokio::sync::broadcast", "tokio::net": "tokio::net",
}
docs = {c: json.loads(pathlib.Path(sys.argv[1], f"{c}.json").read_text()) for c in CRATES}


def item(crate, id):
    return docs[crate]["index"].get(str(id))


def kind(it):
    return next(iter(it["inner"].items()))


def defined_at(crate, id):
    return "::".join(docs[crate]["paths"].get(str(id), {"path": [crate, str(id)]})["path"])


# The items of all crates, by the path of their definition.
definitions = {
    (defined_at(crate, id), summary["kind"]): (crate, item(crate, id))
    for crate in CRATES for id, summary in docs[crate]["paths"].items() if summary["crate_id"] == 0
}


def resolve(crate: str, id: int) -> tuple[str, dict | None]:
    """Returns an item with the crate that defines it. The item is None outside the workspace."""
    if it := item(crate, id):
        return crate, it
    summary = docs[crate]["paths"].get(str(id), {"kind": None})
    return definitions.get((defined_at(crate, id), summary["kind"]), (crate, None))


def members(crate, module):
    """Yields (name, defining crate, item)."""
    for it in (item(crate, id) for id in kind(module)[1]["items"]):
        what, inner = kind(it)
        if what == "use" and inner["is_glob"]:
            yield from members(*resolve(crate, inner["id"]))
        elif what == "use":
            yield inner["name"], *resolve(crate, inner["id"])
        elif it["visibility"] == "public":
            yield it["name"], crate, it


modules: dict[str, list] = {}
public: dict[str, str] = {}


def walk(crate, path, module):
    modules[path] = sorted(members(crate, module), key=lambda member: member[0])
    for name, home, it in modules[path]:
        if it and kind(it)[0] in TYPES:
            public.setdefault(defined_at(home, it["id"]), f"{path}::{name}")
    for name, home, it in modules[path]:
        if it and kind(it)[0] == "module":
            walk(home, f"{path}::{name}", it)


for crate in CRATES:
    walk(crate, crate, item(crate, docs[crate]["root"]))
STD = {
    "std::net": "IpAddr Ipv4Addr Ipv6Addr SocketAddr", "std::time": "Duration Instant",
    "std::sync": "Arc", "std::collections": "BTreeMap BTreeSet", "std::path": "PathBuf",
    "ipnetwork": "IpNetwork",
}
common = [f"{module}::{name}" for module, names in STD.items() for name in names.split()]
uses = collections.Counter(p.split("::")[-1] for p in [*public.values(), *common, *PRELUDE])
imported = {p for p in public.values() if uses[p.split("::")[-1]] == 1} | set(common)


class Unnameable(Exception):
    pass


def short(path):
    return path.split("::")[-1] if path in imported else path


def show(crate, ty, env):
    """Renders a type. `env` binds generic parameters; `_` stands for what cannot be named."""
    if ty is None:
        return "()"
    what, inner = next(iter(ty.items()))
    sub = lambda ty: show(crate, ty, env)
    if what == "primitive":
        return "_" if inner == "never" else inner
    if what == "generic":
        return env[inner]
    if what == "borrowed_ref":
        return ("&mut " if inner["is_mutable"] else "&") + sub(inner["type"])
    if what == "slice":
        return f"[{sub(inner)}]"
    if what == "array":
        size = inner["len"] if inner["len"].isdigit() else env.get(inner["len"], "_")
        return f"[{sub(inner['type'])}; {size}]"
    if what == "tuple":
        return "(" + ", ".join(map(sub, inner)) + ("," if len(inner) == 1 else "") + ")"
    if what == "impl_trait" and not env.get("output"):
        return instance(crate, inner, env)
    if what != "resolved_path":
        return "_"
    origin = defined_at(crate, inner["id"])
    name = origin.split("::")[-1]
    args = (inner["args"] or {}).get("angle_bracketed", {"args": []})["args"]
    args = [sub(arg["type"]) if "type" in arg else "_" for arg in args if "lifetime" not in arg]
    foreign = [new for old, new in FOREIGN.items() if origin.startswith(old + "::")]
    if origin in public:
        path = short(public[origin])
    elif foreign:
        path = short(f"{foreign[0]}::{name}")
    elif name in PRELUDE and origin.startswith(("core::", "alloc::")):
        path = name
    else:
        return "_"
    path = "This" if path == env.get("this") else path
    return path + (f"<{', '.join(args)}>" if args and path != "This" else "")


def implementor(crate, trait):
    for impl in (kind(item(crate, id))[1] for id in kind(trait)[1]["implementations"]):
        is_concrete = all("lifetime" in param["kind"] for param in impl["generics"]["params"])
        if is_concrete and (name := show(crate, impl["for"], {})) != "_":
            return name
    raise Unnameable


def instance(crate, bounds, env):
    """Picks a concrete type that satisfies the bounds."""
    for trait in (bound["trait_bound"]["trait"] for bound in bounds if "trait_bound" in bound):
        name, args = trait["path"].split("::")[-1], trait["args"] or {}
        sub = lambda ty: show(crate, ty, env)
        if "parenthesized" in args:
            call = args["parenthesized"]
            return f"fn({', '.join(map(sub, call['inputs']))}) -> {sub(call['output'])}"
        args = args.get("angle_bracketed")
        if name == "Into":
            return sub(args["args"][0]["type"])
        if name == "AsRef":
            return "&" + sub(args["args"][0]["type"])
        if name in ("IntoIterator", "Iterator"):
            element = sub(args["constraints"][0]["binding"]["equality"]["type"])
            return f"Vec<{element}>" if name == "IntoIterator" else f"std::iter::Empty<{element}>"
        if name == "Write":
            return "Vec<u8>"
        if name in ("Rng", "RngExt"):
            return "rand::rngs::StdRng"
        if name in ("AsFd", "Read"):
            return "std::fs::File"
        if defined_at(crate, trait["id"]) in public:
            home = defined_at(crate, trait["id"]).split("::")[0]
            traits = (it for it in docs[home]["index"].values() if kind(it)[0] == "trait")
            return implementor(home, next(it for it in traits if it["name"] == name))
        if name not in MET_BY_U8:
            raise Unnameable
    return "u8"


def bind(crate, generics, env):
    env = dict(env)
    for param in generics["params"]:
        if "const" in param["kind"]:
            env[param["name"]] = "4"
        elif "type" in param["kind"] and not param["kind"]["type"]["is_synthetic"]:
            clauses = (it.get("bound_predicate") for it in generics["where_predicates"])
            clauses = [it for it in clauses if it and it["type"] == {"generic": param["name"]}]
            bounds = param["kind"]["type"]["bounds"] + [b for it in clauses for b in it["bounds"]]
            env[param["name"]] = instance(crate, bounds, env)
    return env


def value(crate, name, it, env):
    """Renders a function or a constant."""
    what, inner = kind(it)
    if what != "function":
        return f"{name} = {show(crate, inner['type'], env)};"
    env = bind(crate, inner["generics"], env)
    inputs = ", ".join(show(crate, ty, env) for _, ty in inner["sig"]["inputs"])
    output = show(crate, inner["sig"]["output"], {**env, "output": True})
    return f"{name}({inputs}) {'=>' if inner['header']['is_async'] else '->'} {output};"


def values(owner, items, env):
    for name, crate, it in items:
        if it and kind(it)[0] in ("function", "constant", "static", "assoc_const"):
            try:
                yield value(crate, name, it, env)
            except Unnameable:
                print(f"signature not checked: {owner}::{name}", file=sys.stderr)


def fields(crate, it, shape, env):
    what, inner = next(iter(shape.items())) if isinstance(shape, dict) else ("tuple", [])
    ids = inner if what == "tuple" else inner["fields"]
    is_open = "non_exhaustive" in it["attrs"] or None in ids
    is_open |= what != "tuple" and inner["has_stripped_fields"]
    found = [item(crate, id) for id in ids if id is not None]
    text = ", ".join(f"{it['name']}: {show(crate, kind(it)[1], env)}" for it in found)
    return "{" + text + "; .." * is_open + "}"


json_types: list[str] = []
refusals: list[str] = []


def describe(crate, path, it):
    """Renders a type's fields or variants, and its methods."""
    what, inner = kind(it)
    if what == "type_alias":
        return None
    env = bind(crate, inner["generics"], {"Self": "This", "this": short(path)})
    params = inner["generics"]["params"]
    params = ["'static" if "lifetime" in p["kind"] else env[p["name"]] for p in params]
    this = short(path) + (f"<{', '.join(params)}>" if params else "")
    if what == "trait":
        methods = [(it["name"], crate, it) for it in (item(crate, id) for id in inner["items"])]
        methods = list(values(path, methods, {"Self": "This"}))
        return block(f"api! {{ trait {this};", methods)
    if what == "struct":
        shape = fields(crate, it, inner["kind"], env)
        head = f"api! {{ {this};" + (f" struct {shape}" if shape != "{; ..}" else "")
    else:
        variants = [item(crate, id) for id in inner["variants"]]
        shapes = [fields(crate, it, kind(it)[1]["kind"], env) for it in variants]
        text = ", ".join(f"{it['name']} {shape}" for it, shape in zip(variants, shapes))
        head = f"api! {{ {this}; enum {{{text}{'; _' * ('non_exhaustive' in it['attrs'])}}}"
        if path == "overlay::gossip::Refused":
            refusals.extend(f"This::{it['name']}" for it in variants)
    lines = []
    for impl in (kind(item(crate, id))[1] for id in inner["impls"]):
        if not impl["trait"]:
            methods = [(it["name"], crate, it) for it in (item(crate, id) for id in impl["items"])]
            lines += values(path, methods, bind(crate, impl["generics"], env))
        elif impl["trait"]["path"].split("::")[-1] == "Deserialize" and not params:
            json_types.append(path)
    return block(head, lines) if lines or not head.endswith(";") else None


def wrap(text, indent=""):
    return textwrap.fill(text, 100, initial_indent=indent, subsequent_indent=indent + "    ",
                         break_long_words=False, break_on_hyphens=False)


def block(head, lines):
    if not lines:
        return wrap(head + " }")
    return "\n".join([wrap(head), *(wrap(line, "    ") for line in lines), "}"])


def write(name, title, lines):
    head = f"//! {title}\n//!\n//! Generated from release 0.1.2 by `generate.py`. Do not edit.\n\n"
    pathlib.Path(__file__).with_name(name).write_text(head + "\n".join(lines) + "\n")


paths = [f"pub(super) use {path};" for path in sorted(common)]
checks = collections.defaultdict(list)
# A type that has moved keeps the paths under which the earlier releases recorded its JSON names.
fixtures = pathlib.Path(__file__).parent / "../fixtures"
json_names = [fixtures / "json-names.txt", fixtures / "0.1.1/json-names.txt"]
recorded = {line.split()[0] for file in json_names for line in file.read_text().splitlines()}
recorded_as = collections.defaultdict(list)
for module, items in modules.items():
    crate = module.split("::")[0]
    names = [n if f"{module}::{n}" in imported else f"{n} as _" for n, _, _ in items]
    paths.append(wrap(f"pub(super) use {module}::{{{', '.join(dict.fromkeys(names))}}};"))
    if lines := list(values(module, items, {})):
        checks[crate].append(block(f"api! {{ mod {module};", lines))
    for name, home, it in items:
        path = f"{module}::{name}"
        original = it and public.get(defined_at(home, it["id"]))
        if path == original:
            try:
                checks[crate] += filter(None, [describe(home, path, it)])
            except Unnameable:
                print(f"members not checked: {path}", file=sys.stderr)
        elif it and kind(it)[0] in ("struct", "enum") and not kind(it)[1]["generics"]["params"]:
            checks[crate].append(wrap(f"same! {{ {path}, {short(original)} }}"))
        if path in recorded:
            recorded_as[original].append(path)
json_paths = [alias for path in json_types for alias in recorded_as.get(path, [path])]
write("paths.rs", "Every public path of a module, type, function or constant.", paths)
for crate in CRATES:
    write(f"{crate}_items.rs", f"Fields, variants and signatures in `{crate}`.",
          ["use super::{any, output, paths::*};", "", *checks[crate]])
write("lists.rs", "Lists that the code does not provide at run time.", [
    "use overlay::gossip::Refused as This;", "",
    wrap(f"pub(crate) const GOSSIP_REFUSALS: &[This] = &[{', '.join(refusals)}];"), "",
    wrap(f"json_types! {{ {', '.join(json_paths)} }}"),
])
