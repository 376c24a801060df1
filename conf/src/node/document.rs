//! Parser that turns TOML text into [`NodeConfig`] and collects all errors.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::ops::Range;

use serde::Deserialize as _;
use toml::Spanned;
use toml::de::{DeArray, DeInteger, DeTable, DeValue};

use crate::error::Problem;
use crate::node::NodeConfig;
use crate::node::relations;
use crate::node::schema::{
    ALIASES, Alias, Check, Default, Field, Kind, SECTIONS, Section, TWO_LINES,
};
use crate::node::sections::pools;
use objects::cluster::names;
use objects::suggest::nearest;

/// Maximum number of problems to report. More usually means that the wrong file was given.
const PROBLEMS_MAX: usize = 100;

/// Validates `text` and builds the configuration.
pub(crate) fn parse(text: &str) -> Result<NodeConfig, Vec<Problem>> {
    parse_for(text, None)
}

/// Returns the default number of workers: half of the CPUs, in pairs, because one of each pair reads
/// the tunnel. The other CPUs are left to the pods.
fn workers_for(cpus: NonZero<usize>) -> u16 {
    match cpus.get() {
        1 => 1,
        2..8 => 2,
        8..12 => 4,
        12..16 => 6,
        _ => 8,
    }
}

/// Like [`parse`], for a machine with this many `cpus`.
pub(crate) fn parse_for(
    text: &str,
    cpus: Option<NonZero<usize>>,
) -> Result<NodeConfig, Vec<Problem>> {
    let lines = Lines::of(text);
    let (mut document, errors) = DeTable::parse_recoverable(text);
    if !errors.is_empty() {
        // Validating the parser's recovered document would produce misleading errors.
        return Err(errors.iter().take(PROBLEMS_MAX).map(|error| syntax(&lines, error)).collect());
    }
    let mut findings = Findings::new(lines);
    walk(document.get_mut(), &mut findings);
    let mut config = match NodeConfig::deserialize(toml::Deserializer::from(document)) {
        Ok(config) => config,
        Err(error) => {
            findings.problems.push(syntax(&findings.lines, &error));
            return Err(findings.into_problems());
        }
    };
    if config.secondary {
        config.apply_secondary_defaults(|path| findings.is_set(path));
    }
    if let Some(cpus) = cpus.filter(|_| !findings.is_set("switch.workers")) {
        config.switch.workers = workers_for(cpus);
    }
    relations::check(&config, &mut findings);
    if findings.problems.is_empty() { Ok(config) } else { Err(findings.into_problems()) }
}

/// The problems and field locations collected during validation.
#[derive(Debug)]
pub(crate) struct Findings {
    lines: Lines,
    problems: Vec<Problem>,
    /// Line number of each field in the file, and of each list entry as `field[ix]`.
    places: BTreeMap<String, usize>,
    /// Invalid fields. Their values are left out of the configuration.
    wrong: BTreeSet<String>,
}

impl Findings {
    fn new(lines: Lines) -> Self {
        Self { lines, problems: Vec::new(), places: BTreeMap::new(), wrong: BTreeSet::new() }
    }

    /// Whether the file sets this field.
    pub(crate) fn is_set(&self, path: &str) -> bool {
        self.places.contains_key(path)
    }

    /// Reports a conflict between fields, on the line of the first one that the file sets. Does
    /// nothing if one of them is already invalid, to avoid follow-on errors.
    pub(crate) fn contradiction(
        &mut self,
        paths: &[&str],
        what: impl Into<String>,
        why: impl Into<String>,
        fix: impl Into<String>,
    ) {
        let field = |path: &&str| path.split('[').next().unwrap_or(path).to_owned();
        let fields: Vec<String> = paths.iter().map(field).collect();
        if fields.iter().any(|field| self.wrong.contains(field)) {
            return;
        }
        let line = paths.iter().find_map(|path| self.places.get(*path)).copied();
        self.problems.push(Problem { line, what: what.into(), why: why.into(), fix: fix.into() });
        self.wrong.extend(fields);
    }

    fn wrong(&mut self, span: Range<usize>, what: String, why: String, fix: String) {
        let line = self.lines.line_of(span.start);
        self.problems.push(Problem::at(line, what, why, fix));
    }

    fn into_problems(mut self) -> Vec<Problem> {
        // Keys and values from the file appear in these texts.
        for Problem { what, why, fix, .. } in &mut self.problems {
            for text in [what, why, fix] {
                *text = crate::text::escape_line(text).into_owned();
            }
        }
        self.problems.sort();
        let more = self.problems.len().saturating_sub(PROBLEMS_MAX);
        if more > 0 {
            self.problems.truncate(PROBLEMS_MAX);
            let why = "only the first are shown";
            let what = format!("has {more} more problems");
            self.problems.push(Problem::of_file(what, why, "check that this is the right file"));
        }
        self.problems
    }
}

/// Moves the value of an alias to its field. An invalid one is reported as it was written.
fn resolve(alias: &Alias, document: &mut DeTable<'_>, findings: &mut Findings) {
    let Alias { written: (from, key), target: (to, name) } = *alias;
    let Some(DeValue::Table(source)) = document.get_mut(from).map(Spanned::get_mut) else { return };
    let Some(value) = source.remove(key) else { return };
    let (path, span, before) = (format!("{from}.{key}"), value.span(), findings.problems.len());
    let field = Section::find(to).and_then(|section| section.field(name));
    check_value(&path, field.expect("an alias names a field"), &value, findings);
    if findings.problems.len() > before {
        return;
    }
    let empty = Spanned::new(span.clone(), DeValue::Table(DeTable::new()));
    let section = document.entry(Spanned::new(span.clone(), to.into())).or_insert(empty);
    // A section that is no table is reported later.
    let DeValue::Table(target) = section.get_mut() else { return };
    if target.insert(Spanned::new(span.clone(), name.into()), value).is_some() {
        let what = format!("{path} and {to}.{name} are both set");
        findings.wrong(span, what, "they are the same setting".into(), "remove one".into());
    }
}

fn walk(document: &mut DeTable<'_>, findings: &mut Findings) {
    for alias in ALIASES {
        resolve(alias, document, findings);
    }
    for section in SECTIONS {
        if section.name.is_empty() {
            check_fields(section, section.name, document, findings);
            require_fields(section, document, findings);
            continue;
        }
        let Some(value) = document.get_mut(section.name) else { continue };
        let span = value.span();
        if let DeValue::Table(table) = value.get_mut() {
            check_fields(section, section.name, table, findings);
            require_fields(section, table, findings);
        } else {
            let name = section.name;
            findings.wrong(
                span,
                format!("{name} is {}", article(value.get_ref())),
                "it is a section".into(),
                format!("write [{name}] on a line of its own, and its fields below"),
            );
            document.remove(name);
        }
    }
    check_pools(document, findings);
}

/// Checks the `[pools.NAME]` sections, and removes those that are unusable.
fn check_pools(document: &mut DeTable<'_>, findings: &mut Findings) {
    const FIX: &str = "write [pools.NAME] on a line of its own, and the pool's fields below";
    let Some(value) = document.get_mut(pools::TABLE) else { return };
    let (span, found) = (value.span(), article(value.get_ref()));
    findings.places.insert(pools::TABLE.into(), findings.lines.line_of(span.start));
    let DeValue::Table(all) = value.get_mut() else {
        findings.wrong(span, format!("pools is {found}"), "a pool is a section".into(), FIX.into());
        document.remove(pools::TABLE);
        return;
    };
    if all.len() > pools::POOLS_MAX {
        let (what, why) = (
            format!("pools has {} entries", all.len()),
            format!("the limit is {}", pools::POOLS_MAX),
        );
        findings.wrong(span, what, why, "merge pools that have the same settings".into());
        all.clear();
    }
    let mut unusable = Vec::new();
    for (key, value) in all.iter_mut() {
        let (name, found): (&str, _) = (key.get_ref(), article(value.get_ref()));
        let title = format!("pools.{}", shorten(name));
        let DeValue::Table(table) = value.get_mut() else {
            findings.wrong(
                key.span(),
                format!("{title} is {found}"),
                "a pool is a section".into(),
                FIX.into(),
            );
            unusable.push(name.to_owned());
            continue;
        };
        if let Err(why) = names::dns1123_subdomain(name) {
            let what = format!("the pool name {} is invalid", quote(name));
            findings.wrong(key.span(), what, format!("it {why}"), "rename it".into());
        }
        for field in pools::SCHEMA.fields.iter().filter(|field| !table.contains_key(field.name)) {
            if let Default::Required(example) = field.default {
                let (what, fix) = (
                    format!("{title}.{} is missing", field.name),
                    format!("add {} = {example}", field.name),
                );
                findings.wrong(key.span(), what, "it has no default".into(), fix);
            }
        }
        check_fields(&pools::SCHEMA, &title, table, findings);
    }
    for name in unusable {
        all.remove(name.as_str());
    }
}

/// Checks the fields of a section that the file calls `title`, and removes the invalid ones.
fn check_fields(section: &Section, title: &str, table: &mut DeTable<'_>, findings: &mut Findings) {
    let mut wrong = Vec::new();
    for (key, value) in table.iter() {
        let name: &str = key.get_ref();
        let Some(field) = section.field(name) else {
            let at_top = section.name.is_empty();
            let is_section = name == pools::TABLE || Section::find(name).is_some();
            if !at_top || name.is_empty() || !is_section {
                unknown(section, title, name, key.span(), findings);
                wrong.push(name.to_owned());
            }
            continue;
        };
        let path = if title.is_empty() { name.to_owned() } else { format!("{title}.{name}") };
        findings.places.insert(path.clone(), findings.lines.line_of(key.span().start));
        let before = findings.problems.len();
        check_value(&path, field, value, findings);
        if findings.problems.len() > before {
            findings.wrong.insert(path);
            wrong.push(name.to_owned());
        }
    }
    for name in wrong {
        table.remove(name.as_str());
    }
}

fn require_fields(section: &Section, table: &mut DeTable<'_>, findings: &mut Findings) {
    for field in section.fields {
        if let Default::Required(example) = field.default
            && !table.contains_key(field.name)
        {
            let path = section.path(field.name);
            if findings.wrong.insert(path.clone()) {
                let fix = format!("add {path} = {example}; {TWO_LINES}");
                let problem =
                    Problem::of_file(format!("{path} is missing"), "it has no default", fix);
                findings.problems.push(problem);
            }
            // Insert a placeholder so that the rest of the file can still be validated.
            if let Ok(value) = DeValue::parse(example) {
                table.insert(Spanned::new(0..0, field.name.into()), value);
            }
        }
    }
}

fn unknown(
    section: &Section,
    title: &str,
    name: &str,
    span: Range<usize>,
    findings: &mut Findings,
) {
    let shown =
        if section.name.is_empty() { shorten(name) } else { format!("{title}.{}", shorten(name)) };
    let owner = SECTIONS.iter().find(|other| other.field(name).is_some());
    let aliases = ALIASES.iter().filter(|alias| alias.written.0 == section.name);
    let here =
        section.fields.iter().map(|field| field.name).chain(aliases.map(|alias| alias.written.1));
    let sections = SECTIONS
        .iter()
        .map(|section| section.name)
        .chain([pools::TABLE])
        .filter(|_| section.name.is_empty());
    let fix = if let Some(guess) = nearest(name, here.chain(sections)) {
        format!("did you mean {guess}?")
    } else if let Some(owner) = owner {
        let place = if owner.name.is_empty() {
            "to the top, before the first section".into()
        } else {
            format!("below [{}]", owner.name)
        };
        format!("move it {place}")
    } else {
        let known: Vec<&str> = section.fields.iter().map(|field| field.name).collect();
        format!("remove it; valid fields: {}", known.join(", "))
    };
    let why = if section.name.is_empty() {
        "there is no such field or section".into()
    } else {
        format!("[{title}] has no such field")
    };
    findings.wrong(span, format!("{shown} is unknown"), why, fix);
}

fn check_value(path: &str, field: &Field, value: &Spanned<DeValue<'_>>, findings: &mut Findings) {
    let span = value.span();
    match (&field.kind, value.get_ref()) {
        (Kind::Text { form, check }, DeValue::String(text)) => {
            check_text(path, text, form, *check, span, findings);
        }
        (Kind::Whole { min, max, unit }, DeValue::Integer(number)) => {
            check_whole(path, number, (*min, *max, unit), span, findings);
        }
        (Kind::Switch, DeValue::Boolean(_)) => {}
        (Kind::Choice(words), DeValue::String(text)) => {
            check_choice(path, text, words, span, findings);
        }
        (Kind::List { form, check, count_min, count_max }, DeValue::Array(items)) => {
            check_list(path, items, form, *check, findings);
            if !(*count_min..=*count_max).contains(&items.len()) {
                findings.wrong(
                    span,
                    format!("{path} has {} entries", items.len()),
                    format!("expected {count_min} to {count_max}"),
                    "add or remove entries".into(),
                );
            }
        }
        (kind, other) => wrong_type(path, kind, other, span, findings),
    }
}

fn check_text(
    path: &str,
    text: &str,
    form: &str,
    check: Check,
    span: Range<usize>,
    findings: &mut Findings,
) {
    if let Err(why) = check(text) {
        findings.wrong(span, format!("{path} = {}", quote(text)), why, format!("write {form}"));
    }
}

fn check_whole(
    path: &str,
    number: &DeInteger<'_>,
    (min, max, unit): (u64, u64, &str),
    span: Range<usize>,
    findings: &mut Findings,
) {
    let value = i128::from_str_radix(number.as_str(), number.radix()).ok();
    if value.is_some_and(|value| (i128::from(min)..=i128::from(max)).contains(&value)) {
        return;
    }
    let blank = if unit.is_empty() { "" } else { " " };
    let nearest = if value.is_some_and(|value| value < i128::from(min)) { min } else { max };
    findings.wrong(
        span,
        format!("{path} = {} is out of bounds", shorten(&number.to_string())),
        format!("expected {min} to {max}{blank}{unit}"),
        format!("the nearest valid value is {nearest}"),
    );
}

fn check_choice(
    path: &str,
    text: &str,
    words: &'static [&'static str],
    span: Range<usize>,
    findings: &mut Findings,
) {
    if words.contains(&text) {
        return;
    }
    let fix = match nearest(text, words.iter().copied()) {
        Some(guess) => format!("did you mean \"{guess}\"?"),
        None => "choose one of them".into(),
    };
    let why = format!("expected one of {}", words.join(", "));
    findings.wrong(span, format!("{path} = {}", quote(text)), why, fix);
}

fn check_list(path: &str, items: &DeArray<'_>, form: &str, check: Check, findings: &mut Findings) {
    for (ix, item) in items.iter().enumerate() {
        let entry = format!("{path}[{ix}]");
        if let DeValue::String(text) = item.get_ref() {
            check_text(&entry, text, form, check, item.span(), findings);
        } else {
            let what = format!("{entry} is {}", article(item.get_ref()));
            let fix = format!("write {form}, in quotes");
            findings.wrong(item.span(), what, "entries must be strings".into(), fix);
        }
        let line = findings.lines.line_of(item.span().start);
        findings.places.insert(entry, line);
    }
}

fn wrong_type(
    path: &str,
    kind: &Kind,
    value: &DeValue<'_>,
    span: Range<usize>,
    findings: &mut Findings,
) {
    let (expected, fix) = match (kind, value) {
        (Kind::Text { .. }, DeValue::Integer(number)) => {
            ("a string", format!("put it in quotes: \"{}\"", shorten(number.as_str())))
        }
        (Kind::Text { form, .. }, _) => ("a string", format!("write {form}, in quotes")),
        (Kind::Whole { .. }, DeValue::String(text)) if text.parse::<u64>().is_ok() => {
            ("an integer", format!("remove the quotes: {text}"))
        }
        (Kind::Whole { min, max, .. }, _) => ("an integer", format!("write {min} to {max}")),
        (Kind::Switch, _) => ("true or false", "write true or false, without quotes".into()),
        (Kind::Choice(words), _) => ("a string", format!("write one of {}", words.join(", "))),
        (Kind::List { .. }, DeValue::String(text)) => {
            ("a list", format!("put it in brackets: [{}]", quote(text)))
        }
        (Kind::List { form, .. }, _) => ("a list", format!("write {form}, in quotes and brackets")),
    };
    findings.wrong(
        span,
        format!("{path} is {}", article(value)),
        format!("expected {expected}"),
        fix,
    );
}

fn article(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "an integer",
        DeValue::Float(_) => "a float",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a section",
    }
    .into()
}

fn syntax(lines: &Lines, error: &toml::de::Error) -> Problem {
    let line = lines.line_of(error.span().map_or(usize::MAX, |span| span.start));
    let what = "this is not TOML";
    Problem::at(
        line,
        what,
        shorten(error.message()),
        "see https://toml.io/en/v1.0.0 for the syntax",
    )
}

/// Maximum length of an excerpt quoted in a message, in characters.
const QUOTE_LEN_MAX: usize = 80;

fn quote(text: &str) -> String {
    shorten(&format!("{text:?}"))
}

/// Replaces control characters and elides the middle of long text.
fn shorten(text: &str) -> String {
    let clean: Vec<char> =
        text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect();
    if clean.len() <= QUOTE_LEN_MAX {
        return clean.into_iter().collect();
    }
    let head = clean[..QUOTE_LEN_MAX / 2].iter();
    let tail = clean[clean.len() - QUOTE_LEN_MAX / 4..].iter();
    head.chain(['…'].iter()).chain(tail).collect()
}

/// Byte offsets of the line starts in a text.
#[derive(Debug)]
struct Lines(Vec<usize>);

impl Lines {
    fn of(text: &str) -> Self {
        let ends = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n');
        Self(std::iter::once(0).chain(ends.map(|(at, _)| at + 1)).collect())
    }

    /// Returns the 1-based line of a byte offset. Offsets past the end map to the last line.
    fn line_of(&self, offset: usize) -> usize {
        self.0.partition_point(|start| *start <= offset)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn workers_follow_the_cpus_unless_they_are_set() {
        let workers = |more: &str, cpus| {
            let text = format!("network = \"a\"\nseeds = []\n{more}");
            parse_for(&text, NonZero::new(cpus)).unwrap().switch.workers
        };
        assert_eq!([0, 1, 2, 4, 8, 12, 96].map(|cpus| workers("", cpus)), [2, 1, 2, 2, 4, 6, 8]);
        assert_eq!(workers("[switch]\nworkers = 2", 96), 2);
    }

    const START: &str = "network = \"prod\"\nseeds = []\n";

    fn errors(rest: &str) -> Vec<String> {
        errors_in(&format!("{START}{rest}"))
    }

    fn errors_in(text: &str) -> Vec<String> {
        let problems = parse(text).expect_err("the text has problems");
        crate::Errors::new(std::path::Path::new("w"), problems)
            .to_string()
            .lines()
            .map(Into::into)
            .collect()
    }

    #[test]
    fn reports_all_problems_in_line_order() {
        let text = "network = \"Prod\"\n\
                    sedes = [\"a\"]\n\
                    [overlay]\n\
                    vni = 16777216\n\
                    vxlan_port = \"4789\"\n\
                    [lease]\n\
                    ranges = [\"10.244.0.0/16\",\n  \"10.1.2.3/16\", 7]\n\
                    [log]\n\
                    level = \"inf\"\n\
                    [hots]\n";
        let expected = [
            "w: seeds is missing, it has no default, add seeds = [\"192.168.10.11\"]; two lines are enough: \
             network = \"prod\" and seeds = [\"192.168.10.11\"]",
            "w:1: network = \"Prod\", a name must be 1 to 63 lower-case letters, digits and -, write 1 \
             to 63 lower-case letters, digits and -",
            "w:2: sedes is unknown, there is no such field or section, did you mean seeds?",
            "w:4: overlay.vni = 16777216 is out of bounds, expected 0 to 16777215, the nearest valid value is \
             16777215",
            "w:5: overlay.vxlan_port is a string, expected an integer, remove the quotes: 4789",
            "w:8: lease.ranges[1] = \"10.1.2.3/16\", host bits are set (the network is 10.1.0.0/16), write ranges like \
             10.244.0.0/16 or fd00:10:244::/56",
            "w:8: lease.ranges[2] is an integer, entries must be strings, write ranges like \
             10.244.0.0/16 or fd00:10:244::/56, in quotes",
            "w:10: log.level = \"inf\", expected one of error, warn, info, debug, trace, did you mean \"info\"?",
            "w:11: hots is unknown, there is no such field or section, did you mean host?",
        ];
        assert_eq!(errors_in(text), expected);
    }

    #[test]
    fn an_alias_sets_its_field() {
        for (alias, field, value) in [
            ("underlay.advertise", "advertise.address", "'192.0.2.1'"),
            ("dns.recursion_clients", "dns_recursion.clients", "['192.0.2.0/24']"),
        ] {
            let with = |key| parse(&format!("{START}{key} = {value}")).unwrap();
            assert_eq!(with(alias), with(field));
            assert!(
                errors(&format!("{alias} = 1"))[0]
                    .starts_with(&format!("w:3: {alias} is an integer"))
            );
            assert!(
                errors(&format!("{alias} = {value}\n{field} = {value}"))[0].contains("both set")
            );
            assert!(errors(&format!("{alias}x = {value}"))[0].contains("did you mean"));
        }
    }

    #[test]
    fn rejects_wrong_value_types() {
        let fields = ["log.level", "overlay.vni", "host.masquerade", "lease.ranges", "paths.run"];
        for field in fields {
            for value in ["1", "1.5", "true", "\"x\"", "[1]", "{ a = 1 }", "1979-05-27", "nan"] {
                let fits =
                    matches!((field, value), ("host.masquerade", "true") | ("overlay.vni", "1"));
                let result = parse(&format!("{START}{field} = {value}\n"));
                assert_eq!(result.is_ok(), fits, "{field} = {value}: {result:?}");
                if let Err(problems) = result {
                    assert!(problems.iter().all(|problem| problem.line == Some(3)), "{problems:?}");
                }
            }
        }
    }

    #[test]
    fn integers_parse_in_any_radix_without_wrapping() {
        for (text, vni) in [("0x10", 16), ("0b11", 3), ("0o17", 15), ("1_000", 1000), ("+5", 5)] {
            let config = parse(&format!("{START}overlay.vni = {text}\n")).unwrap();
            assert_eq!(config.overlay.vni, vni, "{text}");
        }
        for text in ["-1", "99999999999999999999999999", "0xffffffffffffffffffffffffffffffffffff"] {
            let reported = errors(&format!("overlay.vni = {text}\n"));
            assert!(reported[0].contains("out of bounds"), "{reported:?}");
        }
    }

    #[test]
    fn misplaced_field_suggests_its_section() {
        assert!(errors("vni = 1\n")[0].ends_with("move it below [overlay]"));
        assert!(
            errors("[overlay]\nseeds = []\n")[0]
                .ends_with("move it to the top, before the first section")
        );
        assert!(
            errors("[overlay]\nnothing_like_it = 1\n")[0]
                .contains("remove it; valid fields: vxlan_port,")
        );
        assert!(errors("overlay = 5\n")[0].contains("write [overlay] on a line of its own"));
        assert!(errors("[[overlay]]\nvni = 1\n")[0].contains("overlay is a list"));
        assert!(errors("[overlay.vni]\nx = 1\n")[0].contains("overlay.vni is a section"));
        assert!(errors("\"\" = 5\n")[0].contains("is unknown"));
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        let reported = errors("a = tru\n[overlay]\nvni = 1 2\n");
        assert!(reported[0].starts_with("w:3: this is not TOML"), "{reported:?}");
        assert!(
            reported.iter().any(|line| line.starts_with("w:5: this is not TOML")),
            "{reported:?}"
        );
        for text in ["a = [", "a = \"", "a = 1\na = 2\n", "\u{0}", "= 1", "[a]\n[a]\n"] {
            assert!(errors_in(text)[0].contains("this is not TOML"), "{text}");
        }
    }

    #[test]
    fn error_output_is_bounded() {
        let text: String = (0..5000).map(|ix| format!("field_{ix} = 1\n")).collect();
        let reported = errors(&text);
        assert_eq!(reported.len(), PROBLEMS_MAX + 1);
        assert!(reported[0].contains("has 4900 more problems"), "{}", reported[0]);
        let reported =
            errors_in(&format!("{START}{} = \"\\u001b[2J{}\"\n", "name", "x".repeat(5000)));
        assert!(reported[0].len() < 400 && !reported[0].contains('\u{1b}'), "{reported:?}");
    }

    #[test]
    fn follow_on_errors_are_suppressed() {
        let reported = errors("[lease]\nranges = [\"10.244.0.0\"]\nprefix_len_v6 = 64\n");
        assert_eq!(reported.len(), 1, "{reported:?}");
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in "\\PC{0,200}") {
            let _either = parse(&text);
        }

        /// Replaces random spans of the full example with random text.
        #[test]
        fn mutated_example_never_panics(
            cuts in prop::collection::vec((any::<prop::sample::Index>(), 0_usize..30, "[\\[\\]{}=\"'.,#a-z0-9 \n-]{0,8}"), 1..8),
        ) {
            let mut text: Vec<char> = crate::node::reference::full_example().chars().collect();
            for (at, len, put) in cuts {
                let start = at.index(text.len());
                let end = (start + len).min(text.len());
                text.splice(start..end, put.chars());
            }
            let text: String = text.into_iter().collect();
            let lines = text.lines().count().max(1);
            if let Err(problems) = parse(&text) {
                prop_assert!(!problems.is_empty());
                for problem in problems {
                    prop_assert!(problem.line.is_none_or(|line| (1..=lines + 1).contains(&line)), "{:?}", problem);
                }
            }
        }

        #[test]
        fn random_values_in_known_fields_never_panic(
            section in any::<prop::sample::Index>(),
            field in any::<prop::sample::Index>(),
            value in prop_oneof![
                any::<i64>().prop_map(|n| n.to_string()),
                any::<f64>().prop_map(|n| format!("{n:?}")),
                "[0-9a-f:./\\[\\]]{0,20}".prop_map(|s| format!("'{s}'")),
                "[0-9a-f:./]{0,20}".prop_map(|s| format!("['{s}', '10.0.0.0/8']")),
                "\\PC{0,30}",
            ],
        ) {
            let section = section.get(SECTIONS);
            let name = section.path(field.get(section.fields).name);
            let _either = parse(&format!("{name} = {value}\n{START}"));
            let _either = parse(&format!("{name} = {value}\n"));
        }
    }
}
