//! The command reference, which is generated from the output of `--help`.

use std::fmt::Write as _;
use std::process::Command;

use crate::references::assert_page;

/// The output of `--help`, split around its options.
struct Help {
    before: String,
    /// The lines of each option other than `--help` itself.
    options: Vec<String>,
    after: String,
}

impl Help {
    fn of(path: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
        let output = command.args(path).arg("--help").env("COLUMNS", "100").output().unwrap();
        assert!(output.status.success(), "{path:?}: {output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let (before, rest) = text.split_once("\nOptions:\n").unwrap();

        let mut lines = rest.lines().map(str::trim_end).peekable();
        let mut options: Vec<String> = Vec::new();
        while let Some(line) = lines.next_if(|line| is_in_section(line)) {
            if line.starts_with("  -") || line.starts_with("      --") {
                options.push(String::new());
            }
            writeln!(options.last_mut().unwrap(), "{line}").unwrap();
        }
        options.retain(|option| long_flag(option) != "--help");

        Self { before: before.to_owned(), options, after: Vec::from_iter(lines).join("\n") }
    }

    /// Returns the names under "Commands:", without group headings and continuation lines.
    fn subcommands(&self) -> impl Iterator<Item = &str> {
        let lines = self.before.lines().skip_while(|line| *line != "Commands:").skip(1);
        lines
            .take_while(|line| is_in_section(line))
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !name.is_empty() && *name != "help")
    }
}

fn is_in_section(line: &str) -> bool {
    line.is_empty() || line.starts_with(' ')
}

fn long_flag(option: &str) -> &str {
    option.split_whitespace().find(|word| word.starts_with("--")).unwrap()
}

/// Adds the section of `weft PATH...` and those of its subcommands, naming the `shared` options only.
fn add_command(path: &[&str], shared: &[String], page: &mut String) {
    let help = Help::of(path);
    let is_shared = |option: &&String| {
        shared.iter().any(|other| other.split_whitespace().eq(option.split_whitespace()))
    };

    let own: String =
        help.options.iter().filter(|option| !is_shared(option)).map(String::as_str).collect();
    let own = if own.is_empty() { own } else { format!("Options:\n{own}") };
    let flags: Vec<&str> =
        help.options.iter().filter(is_shared).map(|option| long_flag(option)).collect();
    let flags = if flags.is_empty() {
        String::new()
    } else {
        format!("Shared options: {}", flags.join(", "))
    };

    let parts = [&help.before, &own, &flags, &help.after].map(|part| part.trim_end());
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let text = parts.join("\n\n");
    let text = Vec::from_iter(text.lines().map(str::trim_end)).join("\n");
    let name =
        if path == ["daemon"] { "weftd".to_owned() } else { [&["weft"], path].concat().join(" ") };
    writeln!(page, "\n## `{name}`\n\n```text\n{text}\n```").unwrap();

    let shared = [shared, &help.options].concat();
    for name in help.subcommands() {
        add_command(&[path, &[name]].concat(), &shared, page);
    }
}

#[test]
fn cli_page_is_current() {
    // `weft nodes` has no options of its own.
    let shared = Help::of(&["nodes"]).options;
    let mut page = format!(
        "The help of every command. `weft help COMMAND` and `--help` print it, and `-h` prints a \
         summary.\n\n## Shared options\n\nEach command below names those that it takes. \
         A subcommand may also share the options of its command.\n\n\
         ```text\n{}\n```\n",
        shared.concat().trim_end()
    );

    add_command(&[], &shared, &mut page);
    add_command(&["daemon"], &shared, &mut page);
    assert_page("cli.md", "Command line", &page);
}
