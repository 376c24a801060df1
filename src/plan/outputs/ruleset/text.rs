//! The text of rules, sets and edits in the language of nft. Each ends with a line break.

use std::fmt::{self, Display, Formatter};

use super::rule::{Step, Verdict};
use super::set::Contents;
use super::stage::{Hook, Kind};
use super::{Edit, Rule, Ruleset, Set, Verb};

impl Display for Rule {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let steps = self.steps.iter().map(|step| match step {
            Step::Condition(text) | Step::Statement(text) => text.clone(),
            Step::Rewrite { field, value } => format!("{field} set {value}"),
            Step::Count(None) => "counter".to_owned(),
            Step::Count(Some(name)) => format!("counter name {name}"),
        });

        let verdict = match &self.verdict {
            Verdict::NextRule => None,
            Verdict::Accept => Some("accept".to_owned()),
            Verdict::Drop => Some("drop".to_owned()),
            Verdict::Return => Some("return".to_owned()),
            Verdict::Jump(chain) => Some(format!("jump {chain}")),
            Verdict::Goto(chain) => Some(format!("goto {chain}")),
            Verdict::JumpBy { key, chains } => {
                let jumps = chains.iter().map(|(value, chain)| format!("{value} : jump {chain}"));
                Some(format!("{key} vmap {{ {} }}", Vec::from_iter(jumps).join(", ")))
            }
        };

        writeln!(f, "{}", Vec::from_iter(steps.chain(verdict)).join(" "))
    }
}

impl Display for Set {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { name, key, value, contents } = self;
        match value {
            Some(value) => write!(f, "map {name} {{ type {key} : {value};")?,
            None => write!(f, "set {name} {{ type {key};")?,
        }

        if let Contents::Prefixes(_) = contents {
            write!(f, " flags interval; auto-merge;")?;
        }
        match contents {
            Contents::Inherited => {}
            Contents::Elements(all) | Contents::Prefixes(all) if all.is_empty() => {}
            Contents::Elements(all) | Contents::Prefixes(all) => {
                write!(f, " elements = {{ {} }};", all.join(", "))?;
            }
            Contents::Learned { timeout, size } => {
                if let Some(size) = size {
                    write!(f, " size {size};")?;
                }
                write!(f, " flags dynamic,timeout; timeout {timeout};")?;
            }
        }
        writeln!(f, " }}")
    }
}

impl Display for Hook {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Prerouting => "prerouting",
            Self::Input => "input",
            Self::Forward => "forward",
            Self::Output => "output",
            Self::Postrouting => "postrouting",
            Self::Egress => "egress",
        })
    }
}

/// The body of the table.
impl Display for Ruleset {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for counter in &self.counters {
            writeln!(f, "counter {counter} {{ }}")?;
        }
        for set in &self.sets {
            write!(f, "{set}")?;
        }

        for chain in &self.chains {
            writeln!(f, "chain {} {{", chain.name)?;

            if let Some(stage) = chain.stage {
                let kind = match stage.kind {
                    Kind::Filter => "filter",
                    Kind::Route => "route",
                    Kind::Nat => "nat",
                };
                write!(f, "\ttype {kind} hook {}", stage.hook)?;
                if let Some(devices) = &self.devices {
                    write!(f, " devices = {devices}")?;
                }
                writeln!(f, " priority {}; policy accept;", stage.priority)?;
            }

            for rule in &chain.rules {
                write!(f, "\t{rule}")?;
            }
            writeln!(f, "}}")?;
        }
        Ok(())
    }
}

impl Edit {
    /// Returns the commands for the `inet` table with the name `table`.
    pub fn commands(&self, table: &str) -> String {
        match self {
            Self::Elements { verb, set, elements } => {
                let verb = match verb {
                    Verb::Add => "add",
                    Verb::Delete => "delete",
                    Verb::Get => "get",
                };
                format!("{verb} element inet {table} {set} {{ {} }}\n", elements.join(", "))
            }
            Self::Flush(set) => format!("flush set inet {table} {set}\n"),
            Self::AddSet(set) => format!("table inet {table} {{\n{set}}}\n"),
            Self::DeleteSet(set) => format!("delete set inet {table} {set}\n"),
            Self::AddChain(chain) => format!("add chain inet {table} {chain}\n"),
            Self::DeleteChain(chain) => format!("delete chain inet {table} {chain}\n"),
            Self::Rules { chain, rules } => {
                let counters = rules.iter().flat_map(Rule::counters);
                let counters = counters.map(|name| format!("add counter inet {table} {name}\n"));
                let flush = format!("flush chain inet {table} {chain}\n");
                let rules =
                    rules.iter().map(|rule| format!("add rule inet {table} {chain} {rule}"));

                counters.chain([flush]).chain(rules).collect()
            }
        }
    }
}
