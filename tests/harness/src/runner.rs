//! The command line of a test program: libtest's options, as cargo and nextest pass them.

use std::env;
use std::process::ExitCode;
use std::sync::Arc;

use libtest_mimic::{Arguments, Completion, Trial};

use crate::admission::Admission;
use crate::{Test, process};

/// Options whose value may be the next argument.
const OPTIONS_WITH_VALUE: [&str; 6] =
    ["--test-threads", "--logfile", "--skip", "--color", "--format", "-Z"];

/// Leaves out the tests that are declared with `#[test(costly)]`, if it is `1`.
const SKIP_COSTLY: &str = "WEFT_SKIP_COSTLY_TESTS";

/// Runs the tests that the command line selects, in parallel.
pub fn run() -> ExitCode {
    run_on(None)
}

/// Runs the tests that the command line selects, one at a time. For tests that measure time.
pub fn run_serially() -> ExitCode {
    run_on(Some(1))
}

fn run_on(threads: Option<usize>) -> ExitCode {
    if env::args().nth(1).as_deref() == Some(process::CHILD_FLAG) {
        return process::run_as_child();
    }
    let mut tests: Vec<&Test> = inventory::iter::<Test>().collect();
    assert!(!tests.is_empty(), "no tests: add `#[macro_use] extern crate harness;`");
    tests.sort_by_key(|test| test.name());

    let mut arguments = parse_arguments(&tests);
    let threads = threads.or(arguments.test_threads).or_else(|| {
        let threads = env::var("RUST_TEST_THREADS").ok()?.parse().ok().filter(|count| *count > 0);
        Some(threads.expect("RUST_TEST_THREADS must be a positive number"))
    });
    let admission = Arc::new(threads.map_or_else(Admission::adaptive, Admission::fixed));
    arguments.test_threads = Some(admission.tests_max);

    let capture =
        !arguments.nocapture && env::var_os("RUST_TEST_NOCAPTURE").is_none_or(|value| value == "0");
    let skips_costly = env::var_os(SKIP_COSTLY).is_some_and(|value| value == "1");
    let trials = tests.into_iter().map(|test| {
        let admission = Arc::clone(&admission);
        Trial::ignorable_test(test.name(), move || {
            if test.is_costly && skips_costly {
                return Ok(Completion::ignored_with(format!("costly, and {SKIP_COSTLY}=1")));
            }

            let _admitted = admission.admit();
            process::run_in_child(test, capture)
        })
    });
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

/// libtest accepts several filters and libtest-mimic only one, so the filters are applied here and
/// passed on as the exact names of the tests to leave out.
fn parse_arguments(tests: &[&Test]) -> Arguments {
    let mut words = env::args();
    let mut options: Vec<String> = words.next().into_iter().collect();
    let mut filters = Vec::new();
    while let Some(word) = words.next() {
        if OPTIONS_WITH_VALUE.contains(&word.as_str()) {
            options.push(word);
            options.extend(words.next());
        } else if word.starts_with('-') {
            options.push(word.replace("--no-capture", "--nocapture"));
        } else {
            filters.push(word);
        }
    }
    let arguments = Arguments::from_iter(options);
    let matches = |name: &str, patterns: &[String]| {
        patterns.iter().any(|it| if arguments.exact { name == it } else { name.contains(it) })
    };
    let left_out = tests.iter().map(|test| test.name()).filter(|name| {
        matches(name, &arguments.skip) || !(filters.is_empty() || matches(name, &filters))
    });
    let skip = left_out.map(str::to_owned).collect();
    Arguments { skip, exact: true, ..arguments }
}
