//! Handles options that were set under their portworx/kvdb names (contract 13.20).
//!
//! A Go program passes the same option map to every store, and each store ignores the entries it doesn't know.

use super::Options;

/// Returns the name of the config field that receives this option, or `None` if the option should be ignored. If the config
/// has no field with the returned name, it rejects the option.
pub(super) fn field<'n>(options: &Options, name: &'n str, value: &str, fields: Option<&[&str]>) -> Option<&'n str> {
    // If the username was set under its Go name, treat the password alike, because it may come from the environment.
    let from_go = options.from_go.contains(name) || (name == "password" && options.from_go.contains("username"));
    let Some(fields) = fields.filter(|_| from_go) else { return Some(name) };
    match name {
        // Go reads a missing map entry as an empty string, so an empty value means that the option is unset.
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
