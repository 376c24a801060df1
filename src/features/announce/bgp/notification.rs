//! The text of a received NOTIFICATION (RFC 4271 §4.5). Unknown codes are given as numbers.

/// The names by error code and subcode, from IANA's registry. Subcode 0 names the code itself.
const NAMES: [(u8, u8, &str); 23] = [
    (1, 0, "message header error"),
    (2, 0, "OPEN message error"),
    (2, 1, "unsupported version number"),
    (2, 2, "bad peer AS"),
    (2, 3, "bad BGP identifier"),
    (2, 6, "unacceptable hold time"),
    (2, 7, "unsupported capability"),
    (2, 11, "role mismatch"),
    (3, 0, "UPDATE message error"),
    (4, 0, "hold timer expired"),
    (5, 0, "finite state machine error"),
    (6, 0, "cease"),
    (6, 1, "maximum number of prefixes reached"),
    (6, 2, "administrative shutdown"),
    (6, 3, "peer de-configured"),
    (6, 4, "administrative reset"),
    (6, 5, "connection rejected"),
    (6, 6, "other configuration change"),
    (6, 7, "connection collision resolution"),
    (6, 8, "out of resources"),
    (6, 9, "hard reset"),
    (7, 0, "ROUTE-REFRESH message error"),
    (8, 0, "send hold timer expired"),
];

/// Describes the body of a NOTIFICATION.
pub(super) fn describe(body: &[u8]) -> String {
    let [code, subcode, data @ ..] = body else { return "an empty NOTIFICATION".to_owned() };
    let find = |subcode| NAMES.iter().find(|entry| (entry.0, entry.1) == (*code, subcode));
    let name = find(*subcode).or_else(|| find(0)).map_or("unknown error", |entry| entry.2);
    // RFC 9003: the operator's message follows its length.
    let message = match (code, subcode, data) {
        (6, 2 | 4, [_, text @ ..]) if !text.is_empty() => {
            format!(": {:?}", String::from_utf8_lossy(&text[..text.len().min(255)]))
        }
        _ => String::new(),
    };
    format!("{name} (code {code}, subcode {subcode}){message}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_code_has_a_description() {
        assert_eq!(describe(&[6, 1]), "maximum number of prefixes reached (code 6, subcode 1)");
        assert_eq!(describe(&[6, 99, 1]), "cease (code 6, subcode 99)");
        assert_eq!(describe(&[99, 1]), "unknown error (code 99, subcode 1)");
        assert!(describe(b"\x06\x02\x03a\nb").ends_with(r#": "a\nb""#));
    }
}
