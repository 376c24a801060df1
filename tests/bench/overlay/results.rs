//! The measured values and their evaluation against the table's targets.

use std::collections::BTreeMap;

use super::lines::{Baseline, Line, Target};
use super::measure::Figures;
use super::statistics::{Summary, ratios};
use super::topology::Contestant;
use super::wire::Wire;

/// All values of a run.
#[derive(Debug, Default)]
pub(crate) struct Results {
    /// One value per round; absent if the measurement failed.
    values: BTreeMap<(Wire, Contestant, &'static str), Vec<Option<f64>>>,
    /// Failed measurements, with reasons.
    pub(crate) failures: Vec<String>,
    /// Skipped measurements, with reasons.
    pub(crate) left_out: Vec<String>,
}

/// The result of comparing a row with its targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// The stretch goal is met too, if there is one.
    Stretch,
    /// The required target is met.
    Must,
    /// The required target is missed.
    Missed,
}

/// A line with its values.
#[derive(Debug, Clone)]
pub(crate) struct Judged {
    pub(crate) line: Line,
    /// The baseline's values.
    pub(crate) baseline: Option<Summary>,
    /// Weft's values.
    pub(crate) subject: Summary,
    /// The per-round ratios of subject to baseline.
    pub(crate) ratio: Option<Summary>,
    pub(crate) target: Option<Target>,
    pub(crate) verdict: Option<Verdict>,
}

impl Results {
    /// Records a contestant's result for a round.
    pub(crate) fn add(
        &mut self,
        wire: Wire,
        contestant: &Contestant,
        round: usize,
        figures: Figures,
    ) {
        for (figure, value) in figures {
            let values = self.values.entry((wire, *contestant, figure)).or_default();
            values.resize(values.len().max(round + 1), None);
            values[round] = Some(value);
        }
    }

    /// Replaces all values of a figure.
    pub(crate) fn set(
        &mut self,
        wire: Wire,
        contestant: Contestant,
        figure: &'static str,
        values: Vec<Option<f64>>,
    ) {
        self.values.insert((wire, contestant, figure), values);
    }

    /// Returns the values of a figure, one per round.
    pub(crate) fn of(
        &self,
        wire: Wire,
        contestant: &Contestant,
        figure: &'static str,
    ) -> &[Option<f64>] {
        self.values.get(&(wire, *contestant, figure)).map_or(&[], Vec::as_slice)
    }

    /// Returns all values, for machine-readable output.
    pub(crate) fn all(
        &self,
    ) -> impl Iterator<Item = (Wire, &Contestant, &'static str, &[Option<f64>])> {
        self.values.iter().map(|((wire, contestant, figure), values)| {
            (*wire, contestant, *figure, values.as_slice())
        })
    }

    /// Returns the contestants measured on a wire.
    pub(crate) fn contestants(&self, wire: Wire) -> Vec<Contestant> {
        let mut contestants: Vec<Contestant> =
            self.values.keys().filter(|key| key.0 == wire).map(|key| key.1).collect();
        contestants.sort();
        contestants.dedup();
        contestants
    }

    /// Evaluates Weft's result for a row; `None` if it was not measured.
    pub(crate) fn judge(&self, wire: Wire, line: &Line) -> Option<Judged> {
        if !(line.on)(wire) {
            return None;
        }
        let subject_values = self.of(wire, &Contestant::Weft, line.figure);
        let subject = Summary::of(subject_values.iter().flatten().copied())?;
        let baseline_values = match line.baseline {
            Baseline::Kernel => self.of(wire, &Contestant::Kernel, line.figure),
            Baseline::WeftOverV4 => self.of(wire, &Contestant::WeftOverV4, line.figure),
            Baseline::Own(figure) => self.of(wire, &Contestant::Weft, figure),
            Baseline::None => &[],
        };
        let baseline = Summary::of(baseline_values.iter().flatten().copied());
        if matches!(line.baseline, Baseline::Own(_) | Baseline::WeftOverV4) && baseline.is_none() {
            return None;
        }
        let ratio = Summary::of(ratios(subject_values, baseline_values));
        let target = (line.target)(wire);
        let verdict = target.and_then(|target| {
            let judged = if target.is_absolute { subject.median } else { ratio?.median };
            Some(match target.stretch {
                _ if !target.must.is_met_by(judged) => Verdict::Missed,
                Some(stretch) if !stretch.is_met_by(judged) => Verdict::Must,
                _ => Verdict::Stretch,
            })
        });
        Some(Judged { line: *line, baseline, subject, ratio, target, verdict })
    }

    /// The ratio of any contestant's figure to the kernel's.
    pub(crate) fn ratio_to_kernel(
        &self,
        wire: Wire,
        contestant: &Contestant,
        figure: &'static str,
    ) -> Option<Summary> {
        let (subject, kernel) =
            (self.of(wire, contestant, figure), self.of(wire, &Contestant::Kernel, figure));
        Summary::of(ratios(subject, kernel))
    }
}
