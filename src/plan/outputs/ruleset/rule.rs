//! One rule of a chain.

use std::fmt;

/// Begins a [`Rule`] with a condition in nft syntax. The arguments are those of `format!`.
macro_rules! when {
    ($($condition:tt)+) => {
        $crate::outputs::ruleset::Rule::always().and(format!($($condition)+))
    };
}
pub(super) use when;

/// A rule. Its steps run in order until a condition fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Rule {
    pub(super) steps: Vec<Step>,
    pub(super) verdict: Verdict,
}

/// A part of a rule. The texts are in nft syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Condition(String),
    /// Writes to the packet's header, which some kernels forbid in a user namespace.
    Rewrite {
        field: String,
        value: String,
    },
    /// Counts the packet, in a named counter or in the rule itself.
    Count(Option<String>),
    /// Any other statement, such as NAT.
    Statement(String),
}

/// Where a packet goes after all steps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    NextRule,
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
    /// Jumps to the chain for the packet's value of `key`.
    JumpBy {
        key: String,
        chains: Vec<(String, String)>,
    },
}

impl Rule {
    pub(super) fn always() -> Self {
        Self::default()
    }

    pub(super) fn and(self, condition: impl Into<String>) -> Self {
        self.step(Step::Condition(condition.into()))
    }

    pub(super) fn rewrite(self, field: impl Into<String>, value: impl fmt::Display) -> Self {
        self.step(Step::Rewrite { field: field.into(), value: value.to_string() })
    }

    pub(super) fn run(self, statement: impl Into<String>) -> Self {
        self.step(Step::Statement(statement.into()))
    }

    pub(super) fn label(self, bit: u8) -> Self {
        self.run(format!("ct label set {bit}"))
    }

    /// Continues with the steps and the verdict of `rest`.
    pub(super) fn then(mut self, rest: &Self) -> Self {
        self.steps.extend_from_slice(&rest.steps);
        self.end(rest.verdict.clone())
    }

    pub(super) fn count_as(self, counter: impl Into<String>) -> Self {
        self.step(Step::Count(Some(counter.into())))
    }

    /// Drops the packet, and counts it in the rule.
    pub(super) fn drop(self) -> Self {
        self.step(Step::Count(None)).end(Verdict::Drop)
    }

    pub(super) fn drop_as(self, counter: impl Into<String>) -> Self {
        self.count_as(counter).end(Verdict::Drop)
    }

    /// Ends the whole stage.
    pub(super) fn accept(self) -> Self {
        self.end(Verdict::Accept)
    }

    /// Returns to the calling chain.
    pub(super) fn leave(self) -> Self {
        self.end(Verdict::Return)
    }

    pub(super) fn jump(self, chain: impl Into<String>) -> Self {
        self.end(Verdict::Jump(chain.into()))
    }

    pub(super) fn goto(self, chain: impl Into<String>) -> Self {
        self.end(Verdict::Goto(chain.into()))
    }

    pub(super) fn end(self, verdict: Verdict) -> Self {
        Self { verdict, ..self }
    }

    fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    pub(super) fn rewrites(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Rewrite { .. }))
    }

    /// Returns the chain that the rule jumps to, if it does nothing else.
    pub(super) fn plain_jump(&self) -> Option<&str> {
        let Verdict::Jump(chain) = &self.verdict else { return None };
        self.steps.iter().all(|step| matches!(step, Step::Condition(_))).then_some(chain)
    }

    /// Returns the chains to which it leads.
    pub(super) fn targets(&self) -> Vec<&str> {
        match &self.verdict {
            Verdict::Jump(chain) | Verdict::Goto(chain) => vec![chain],
            Verdict::JumpBy { chains, .. } => chains.iter().map(|(_, chain)| &**chain).collect(),
            Verdict::NextRule | Verdict::Accept | Verdict::Drop | Verdict::Return => Vec::new(),
        }
    }

    /// Returns the names of the sets and maps that it uses.
    pub(super) fn sets(&self) -> impl Iterator<Item = &str> {
        let texts = self.steps.iter().filter_map(|step| match step {
            Step::Condition(text) | Step::Statement(text) | Step::Rewrite { value: text, .. } => {
                Some(text)
            }
            Step::Count(_) => None,
        });
        texts.flat_map(|text| text.split(' ')).filter_map(|word| word.strip_prefix('@'))
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().filter_map(|step| match step {
            Step::Count(name) => name.as_deref(),
            Step::Condition(_) | Step::Rewrite { .. } | Step::Statement(_) => None,
        })
    }
}
