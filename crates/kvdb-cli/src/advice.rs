//! Tells the user which flags lift a refusal of the library.

use kvdb::Refusal;

use crate::key;

/// Returns the next step, or `None` if the library's own advice has to do.
pub(crate) fn for_refusal(refusal: &Refusal) -> Option<String> {
    let advice = match refusal {
        Refusal::CannotExpire => "add --skip-leased to leave such keys out, or --make-permanent to keep them forever",
        Refusal::InUse => "stop these processes, or allow this with --live",
        Refusal::ChangedDuringRestore => "stop their writers and run it again, or keep such changes with --live",
        Refusal::LeasedKeys(_) => "add --skip-leased to leave them alone, or --overwrite-leased to restore them too",
        Refusal::IrreversibleLeases(_) => "stop their owners, or leave them alone with --skip-leased",
        Refusal::OtherDomain(domain) => {
            return Some(format!("check the file and the store, or accept it with --from-domain {}", argument(domain)));
        }
        Refusal::EnclosingDomain { domain, directories, keys } => {
            let directories =
                directories.iter().map(|name| format!("--prefix {}", argument(name.trim_end_matches('/'))));
            let selection =
                Vec::from_iter(directories.chain(keys.iter().map(|key| format!("--key {}", argument(key))))).join(" ");
            return Some(match domain.as_str() {
                "" => format!("leave the domain out of the store's URI, and use --whole-store {selection}"),
                domain => format!("name the domain {} instead, and use {selection}", argument(domain)),
            });
        }
        Refusal::NoDomain => "name the domain, or allow this with --whole-store",
        Refusal::MeantKey(key) => return Some(format!("did you mean --key {}?", argument(key))),
        Refusal::MeantDirectory(directory) => return Some(format!("did you mean --prefix {}?", argument(directory))),
        Refusal::NeedsComparison => {
            "check with --dry-run which keys a comparison would delete, then run the mirror once with --compare"
        }
        Refusal::SourceLostData => {
            "then restore the source, or check the keys with --dry-run and run the mirror once with --delete"
        }
        Refusal::ProtectedKeys => "add --delete to do it, or --dry-run to see the keys",
        Refusal::TooManyForeignKeys => {
            "give the mirror its own directory, or check their keys with --dry-run and remove them with --compare and --delete"
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

fn argument(key: &str) -> String {
    quoted(&key::shown(key))
}

/// Quotes a word for a shell.
pub(crate) fn quoted(word: &str) -> String {
    // An argument cannot contain the NUL that makes this fail.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
