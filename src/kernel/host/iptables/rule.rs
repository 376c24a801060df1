//! Weft's iptables rules, and their comparison with a chain. No I/O.

pub(in crate::host) const COMMENT_PREFIX: &str = "weft:";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) is_ipv4: bool,
    pub(super) chain: &'static str,
    pub(super) matches: String,
    pub(super) target: &'static str,
}

impl Rule {
    /// Returns the arguments that append (`-A`) or delete (`-D`) the rule.
    pub(super) fn edit(&self, verb: &str) -> String {
        format!("{verb} {} {}", self.chain, self.specification())
    }

    /// Returns the arguments that insert the rule. The first `position` is 1.
    pub(super) fn insertion(&self, position: usize) -> String {
        format!("-I {} {position} {}", self.chain, self.specification())
    }

    fn specification(&self) -> String {
        format!("{} -m comment --comment {} -j {}", self.matches, self.comment(), self.target)
    }

    /// Returns a comment that differs between rules. Versions of iptables print matches differently.
    fn comment(&self) -> String {
        let words: Vec<&str> =
            self.matches.split(' ').map(|word| word.trim_start_matches('-')).collect();
        format!("{COMMENT_PREFIX}{}", words.join(","))
    }
}

pub(super) struct Comparison<'r> {
    /// The arguments that delete Weft's other rules.
    pub(super) deletions: Vec<String>,
    pub(super) present: Vec<&'r Rule>,
    pub(super) missing: Vec<&'r Rule>,
}

impl<'r> Comparison<'r> {
    /// Compares the `wanted` rules with `listing`, the output of `iptables -S`.
    pub(super) fn new(wanted: Vec<&'r Rule>, listing: &str) -> Self {
        let (mut deletions, mut present, mut missing) = (Vec::new(), Vec::new(), wanted);
        for line in listing.replace('"', "").lines().filter_map(|line| line.strip_prefix("-A ")) {
            let comment = line.split(' ').skip_while(|word| *word != "--comment").nth(1);
            let Some(comment) = comment.filter(|text| text.starts_with(COMMENT_PREFIX)) else {
                continue;
            };
            match missing.iter().position(|rule| rule.comment() == comment) {
                Some(ix) => present.push(missing.remove(ix)),
                None => deletions.push(format!("-D {line}")),
            }
        }
        Self { deletions, present, missing }
    }
}
