//! The directives that change headers.

use crate::message::fields::is_hop_by_hop;
use crate::routing::respond::SUCCESSFUL;
use crate::routing::snippet::{Edit, Edits};
use crate::routing::template::Template;
use crate::translate::values;

/// Adds a directive to `edits`. Returns `false` if it is not about headers.
pub(super) fn add(
    edits: &mut Edits,
    (directive, arguments): (&str, &[&str]),
    variables: &[String],
) -> Result<bool, String> {
    let edit = |name, value| edit(name, value, variables);
    match (directive, arguments) {
        ("proxy_set_header" | "grpc_set_header", [name, value]) => {
            edits.request.extend(edit(name, value)?);
        }
        ("proxy_hide_header" | "grpc_hide_header", [name]) => {
            edits.hidden.push(values::token(name)?);
        }
        ("add_header", [name, value, always @ ..]) if matches!(always, [] | ["always"]) => {
            let statuses = if always.is_empty() { SUCCESSFUL.to_vec() } else { Vec::new() };
            // A message can have only one of these.
            let appends = !["content-type", "etag", "last-modified"]
                .iter()
                .any(|own| name.eq_ignore_ascii_case(own));
            edits.added.extend(edit(name, value)?.map(|edit| Edit { appends, statuses, ..edit }));
        }
        ("more_set_headers" | "more_clear_headers", _) => {
            edits.set.extend(more(arguments, directive.contains("clear"), variables)?);
        }
        ("more_set_input_headers" | "more_clear_input_headers", _) => {
            if arguments.iter().any(|argument| argument.starts_with('-')) {
                return Err("options are not available".into());
            }
            edits.input.extend(more(arguments, directive.contains("clear"), variables)?);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Returns `None` for a header such as `Connection` or `Upgrade`, which the proxy sets as needed.
fn edit(name: &str, value: &str, variables: &[String]) -> Result<Option<Edit>, String> {
    if is_hop_by_hop(name.as_bytes()) {
        return Ok(None);
    }
    Ok(Some(Edit::new(&values::token(name)?, Template::parse(value, variables)?)))
}

/// Reads the arguments of a directive of the headers-more module.
fn more(arguments: &[&str], clears: bool, variables: &[String]) -> Result<Vec<Edit>, String> {
    let (mut edits, mut statuses, mut types, mut appends) =
        (Vec::new(), Vec::new(), Vec::new(), false);
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut list = || {
            arguments.next().map(|list| list.split_whitespace()).ok_or("an option lacks its value")
        };
        match *argument {
            "-a" => appends = true,
            "-t" => types.extend(list()?.map(str::to_owned)),
            "-s" => {
                for status in list()? {
                    statuses.push(values::status(status, 100..=599)?.as_u16());
                }
            }
            option if option.starts_with('-') => {
                return Err(format!("unknown option {option:.16}"));
            }
            // Without a colon, nginx takes all of it for the name of a header to remove.
            header if header.trim().contains(' ') && !header.contains(':') => {}
            header => {
                let (name, value) = header.split_once(':').unwrap_or((header, ""));
                edits.extend(edit(name.trim(), if clears { "" } else { value.trim() }, variables)?);
            }
        }
    }
    let restrict =
        |edit| Edit { appends, statuses: statuses.clone(), types: types.clone(), ..edit };
    Ok(edits.into_iter().map(restrict).collect())
}
