//! HTTP basic authentication (RFC 7617) against password hashes in `htpasswd` format.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Maximum length of an `Authorization` header in bytes.
const HEADER_MAX: usize = 512;

/// Maximum number of accepted headers that are remembered.
const ACCEPTED_MAX: usize = 1024;

/// Maximum bcrypt cost, about a second of CPU time.
const COST_MAX: u32 = 14;

/// The users of one Secret.
pub(crate) struct Users {
    hashes: HashMap<String, String>,
    /// The names whose hash format is unknown.
    unusable: Vec<String>,
    /// The digests of accepted headers, which spare their requests the slow hash.
    accepted: Mutex<HashSet<Vec<u8>>>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Users({})", self.hashes.len())
    }
}

impl Users {
    /// Creates the users from names and hashes.
    pub(crate) fn new<'a>(entries: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let (usable, unknown): (Vec<_>, Vec<_>) = entries.partition(|(_, hash)| is_known(hash));
        let hashes =
            usable.into_iter().map(|(name, hash)| (name.to_owned(), hash.to_owned())).collect();
        let unusable = unknown.into_iter().map(|(name, _)| name.to_owned()).collect();
        Self { hashes, unusable, accepted: Mutex::default() }
    }

    pub(crate) fn unusable(&self) -> &[String] {
        &self.unusable
    }

    /// Whether this header was accepted before.
    pub(crate) fn remembers(&self, header: &[u8]) -> bool {
        let accepted = self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        accepted.contains(digest(&SHA256, header).as_ref())
    }

    /// Verifies an `Authorization` header. This can take a second.
    pub(crate) fn verify(&self, header: &[u8]) -> bool {
        let is_valid = credentials(header).is_some_and(|(name, password)| {
            // An unknown user takes as long as a known one.
            let hash = self.hashes.get(&name).or_else(|| self.hashes.values().next());
            hash.is_some_and(|hash| matches(&password, hash)) && self.hashes.contains_key(&name)
        });
        if is_valid {
            let mut accepted = self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
            if accepted.len() == ACCEPTED_MAX {
                accepted.clear();
            }
            accepted.insert(digest(&SHA256, header).as_ref().to_vec());
        }
        is_valid
    }
}

/// Returns the names and hashes in an `htpasswd` file.
pub(crate) fn entries(file: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = file.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| {
        let mut fields = line.split(':');
        fields.next().zip(fields.next())
    })
}

/// Returns the user name and the password in an `Authorization` header.
pub(super) fn credentials(header: &[u8]) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) =
        str::from_utf8(header).ok().filter(|text| text.len() <= HEADER_MAX)?.split_once(' ')?;
    let decoded =
        STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((str::from_utf8(&decoded[..colon]).ok()?.to_owned(), decoded[colon + 1..].to_vec()))
}

fn is_known(hash: &str) -> bool {
    ["$apr1$", "$1$", "{SHA}", "{PLAIN}"].iter().any(|prefix| hash.starts_with(prefix))
        || hash.parse::<bcrypt::HashParts>().is_ok_and(|parts| parts.get_cost() <= COST_MAX)
}

fn matches(password: &[u8], hash: &str) -> bool {
    let computed = if hash.starts_with("{PLAIN}") {
        [b"{PLAIN}", password].concat()
    } else if hash.starts_with("{SHA}") {
        format!("{{SHA}}{}", STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)))
            .into_bytes()
    } else if let ["", name @ ("apr1" | "1"), salt, _] = hash.split('$').collect::<Vec<_>>()[..] {
        md5_crypt(password, &format!("${name}$"), salt).into_bytes()
    } else {
        return bcrypt::verify(password, hash).unwrap_or(false);
    };
    verify_slices_are_equal(&computed, hash.as_bytes()).is_ok()
}

/// The MD5-based `crypt` scheme. With the prefix `$apr1$` it is the default of `htpasswd`.
fn md5_crypt(password: &[u8], prefix: &str, salt: &str) -> String {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let md5 = |parts: &[&[u8]]| md5::compute(parts.concat()).0;
    let seasoning = salt.as_bytes();
    let filler: Vec<u8> =
        md5(&[password, seasoning, password]).into_iter().cycle().take(password.len()).collect();
    let lengths = std::iter::successors(Some(password.len()), |len| Some(len >> 1))
        .take_while(|len| *len > 0);
    let bits: Vec<u8> = lengths.map(|len| if len & 1 == 1 { 0 } else { password[0] }).collect();
    let mut sum = md5(&[password, prefix.as_bytes(), seasoning, &filler, &bits]);
    for round in 0..1000 {
        let (first, last) =
            if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let unless_multiple = |of: u32, part| if round % of == 0 { &[][..] } else { part };
        sum = md5(&[first, unless_multiple(3, seasoning), unless_multiple(7, password), last]);
    }
    let mut text = format!("{prefix}{salt}$");
    for group in [&[0, 6, 12][..], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]] {
        let value = group.iter().fold(0, |value, ix: &usize| value << 8 | usize::from(sum[*ix]));
        text.extend((0..=group.len()).map(|digit| char::from(DIGITS[value >> (6 * digit) & 63])));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_the_formats_of_htpasswd() {
        let file = "# users\napr:$apr1$3W26P89/$K/KE9V5tooLVDJ9VWBfJq/\nmd5:$1$RFYdj3vi$b9At6GmFtJze3ZhSvAyXh.:comment\r\nsha:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\nbf:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\nplain:{PLAIN}secret\ndes:abJnggxhB/yWI\n";
        let users = Users::new(entries(file));
        assert_eq!(users.unusable(), ["des"]);
        let header = |text: String| format!("Basic {}", STANDARD.encode(text)).into_bytes();
        for name in ["apr", "md5", "sha", "bf", "plain"] {
            let [right, wrong, empty] =
                ["secret", "Secret", ""].map(|password| header(format!("{name}:{password}")));
            assert!(
                !users.remembers(&right) && users.verify(&right) && users.remembers(&right),
                "{name}"
            );
            assert!(
                !users.verify(&wrong) && !users.remembers(&wrong) && !users.verify(&empty),
                "{name}"
            );
        }
        assert!(
            ["des:secret", "other:secret", "apr"]
                .iter()
                .all(|credentials| !users.verify(&header((*credentials).into())))
        );
    }
}
