//! The password file of libpq: lines of `host:port:database:user:password`.
//!
//! See <https://www.postgresql.org/docs/current/libpq-pgpass.html>.

use std::path::Path;

use kvdb_core::{Result, Secret};
use kvdb_net::invalid;

use crate::config::PostgresConfig;
use crate::config::address::Address;

/// Returns the password of the first line that matches a login.
///
/// # Errors
/// Explains why the file yields no password. The error matters only if the server asks for a password.
pub(crate) fn password(file: &Path, address: &Address, config: &PostgresConfig) -> Result<Secret> {
    let unusable = |why: &str| invalid(format!("the password file `{}` {why}", file.to_string_lossy().escape_debug()));
    let metadata = file.metadata().map_err(|error| unusable(&format!("cannot be read: {error}")))?;
    if !metadata.is_file() {
        return Err(unusable("is not a plain file"));
    }
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077 != 0 {
        return Err(unusable("is ignored because other users have access to it: run `chmod 600` on it"));
    }
    let user = config.effective_user();
    let database = config.effective_database();
    let host = address.name();
    let port = address.port.to_string();
    let hosts = [host.as_str(), if address.is_default() { "localhost" } else { &host }];
    find(Secret::from_file(file)?.reveal(), [&hosts, &[&port], &[&database], &[&user]]).ok_or_else(|| {
        unusable(&format!("has no line for `{}`", format!("{host}:{port}:{database}:{user}").escape_debug()))
    })
}

/// `wanted` lists the accepted values for each of the four fields before the password.
fn find(text: &str, wanted: [&[&str]; 4]) -> Option<Secret> {
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut rest = line.trim_end_matches('\r');
        for accepted in wanted {
            let (value, after) = field(rest);
            if !rest.starts_with("*:") && !accepted.contains(&value.as_str()) {
                return None;
            }
            rest = after?;
        }
        Some(Secret::new(field(rest).0))
    })
}

/// Returns the first field without its escapes, and the text after its colon if it has one.
fn field(text: &str) -> (String, Option<&str>) {
    let mut value = String::new();
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        match next {
            ':' => return (value, Some(rest.as_str())),
            '\\' => value.push(rest.next().unwrap_or('\\')),
            other => value.push(other),
        }
    }
    (value, None)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_first_line_that_matches_has_the_password() {
        for (text, expected) in [
            ("h:1:d:u:one\n*:*:*:*:two", Some("one")),
            ("h:2:d:u:one\r\nh:1:d:x:two\r\n\r\n*:1:*:u:three\r\n", Some("three")),
            ("#h:1:d:u:one\nh:1:d:u\n h:1:d:u:two\nH:1:d:u:three", None),
            ("\\*:1:d:u:one\nh*:1:d:u:two", None),
            ("\\h:1:d:u: a\\:b\\\\c :comment", Some(" a:b\\c ")),
            ("h:1:d:u:end\\", Some("end\\")),
            ("h:1:d:u:\n*:*:*:*:two", Some("")),
        ] {
            assert_eq!(find(text, [&["h"], &["1"], &["d"], &["u"]]), expected.map(Secret::new), "{text}");
        }
    }

    #[test]
    fn any_fields_are_found_once_they_are_escaped() {
        let mut random = StdRng::seed_from_u64(5432);
        for _ in 0..2_000 {
            let fields: [String; 5] = std::array::from_fn(|_| {
                let length = random.random_range(0..5);
                (0..length).map(|_| *['a', 'é', ':', '\\', '*', ' '].choose(&mut random).unwrap()).collect()
            });
            let line = fields.each_ref().map(|field| field.replace('\\', "\\\\").replace(':', "\\:")).join(":");
            let [host, port, database, user, password] = fields.each_ref().map(String::as_str);
            assert_eq!(find(&line, [&[host], &[port], &[database], &[user]]), Some(Secret::new(password)), "{line}");
        }
    }
}
