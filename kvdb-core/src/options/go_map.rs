//! A program of portworx/kvdb gives one map of options to every store, and each store takes what it knows (contract 13.20).

use super::Options;

/// Returns the field of a config that gets this option, or `None` to ignore it. The config refuses a field that it lacks.
pub(super) fn field<'n>(options: &Options, name: &'n str, value: &str, fields: Option<&[&str]>) -> Option<&'n str> {
    // The password of a user may come from the environment.
    let from_go = options.from_go.contains(name) || (name == "password" && options.from_go.contains("username"));
    let Some(fields) = fields.filter(|_| from_go) else { return Some(name) };
    match name {
        // Go reads an absent entry as an empty text, so both mean the same.
        _ if value.is_empty() => None,
        _ if fields.contains(&name) => Some(name),
        _ if options.is_local => None,
        "trusted_ca_file" if fields.contains(&"ca_file") => {
            if options.get("ca_file").is_some_and(|file| !file.is_empty() && file != value) {
                super::warn_of_conflict("ca_file", "TrustedCAFile");
            }
            options.get("ca_file").is_none_or(str::is_empty).then_some("ca_file")
        }
        "transport_scheme" if value.eq_ignore_ascii_case("http") => None,
        "client_cert_auth" | "ca_auth_address" if !value.eq_ignore_ascii_case("false") => {
            tracing::warn!(target: "kvdb::notice", "this store ignores the option `{name}`, so it does not turn TLS on");
            None
        }
        "retry_count"
        | "log_path"
        | "KvUseInterface"
        | "client_cert_auth"
        | "ca_auth_address"
        | "insecure_skip_verify" => None,
        _ => Some(name),
    }
}
