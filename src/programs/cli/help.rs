//! The groups of commands in `weft --help`.

use clap::Command;

/// Help text wraps at this column, or at the terminal's width if that is less.
pub(super) const WIDTH_MAX: usize = 100;

struct Group {
    heading: &'static str,
    commands: &'static [&'static str],
}

/// Every visible command, in the order of `weft --help`.
const GROUPS: &[Group] = &[
    Group { heading: "Try", commands: &["demo", "lab"] },
    Group {
        heading: "Set up",
        commands: &["init", "join", "containers", "cni", "key", "completion", "uninstall"],
    },
    Group {
        heading: "Inspect",
        commands: &[
            "status",
            "nodes",
            "leases",
            "pods",
            "ipam",
            "services",
            "endpoints",
            "policies",
            "dns",
            "flows",
            "ui",
            "version",
        ],
    },
    Group {
        heading: "Diagnose",
        commands: &["check", "explain", "trace", "capture", "counters", "watch", "bench", "report"],
    },
    Group {
        heading: "Manage objects",
        commands: &["apply", "get", "diff", "delete", "objects", "validate", "policy"],
    },
    Group { heading: "Connect", commands: &["port", "segments", "ingress", "bgp", "link"] },
];

/// Makes the help of `weft` list its commands by group, which clap has no setting for.
pub(super) fn with_groups(weft: Command) -> Command {
    let header = weft.get_styles().get_header();
    let groups: String = GROUPS
        .iter()
        .map(|group| format!(" {header}{}{header:#}\n{}\n", group.heading, list(&weft, group)))
        .collect();

    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{groups}\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    weft.help_template(template)
}

/// Returns the names and summaries of a group's commands, aligned, wrapped and styled by clap.
fn list(weft: &Command, group: &Group) -> String {
    let summaries = group.commands.iter().map(|name| {
        let about = weft.find_subcommand(name).and_then(Command::get_about).cloned();
        Command::new(name).about(about.expect("a grouped command exists and has a summary"))
    });

    let mut list = Command::new(group.heading)
        .subcommands(summaries)
        .disable_help_subcommand(true)
        .max_term_width(WIDTH_MAX)
        .help_template("{subcommands}");
    list.render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;
    use crate::command;

    fn help(arguments: &str) -> String {
        let error = command().try_get_matches_from(arguments.split(' ')).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{arguments}: {error}");
        error.to_string()
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let weft = command();
        let visible = weft.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        visible.sort_unstable();

        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|group| group.commands).copied().collect();
        grouped.sort_unstable();

        assert_eq!(grouped, visible);
    }

    #[test]
    fn help_lists_each_command_under_its_heading() {
        let help = help("weft --help");

        for group in GROUPS {
            let (_, below) = help.split_once(&format!("\n {}\n", group.heading)).unwrap();
            let names: Vec<&str> = below
                .lines()
                .take_while(|line| !line.is_empty())
                .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
                .filter(|name| !name.is_empty())
                .collect();
            assert_eq!(names, group.commands, "{help}");
        }
    }

    #[test]
    fn the_help_command_prints_the_same_as_the_flag() {
        assert_eq!(help("weft help"), help("weft --help"));
        assert_eq!(help("weft help lab up"), help("weft lab up --help"));

        for name in GROUPS.iter().flat_map(|group| group.commands) {
            assert_eq!(help(&format!("weft help {name}")), help(&format!("weft {name} --help")));
        }
    }
}
