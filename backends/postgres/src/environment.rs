//! The variables and files of libpq, see <https://www.postgresql.org/docs/current/libpq-envars.html>.
//!
//! `PGHOST`, `PGPORT`, `PGDATABASE`, `PGUSER`, `PGSERVICE` and `PGOPTIONS` are not read: they would give a URI another meaning.

use std::path::{Path, PathBuf};

use kvdb_core::registry::Environment;
use kvdb_core::{Options, Result, Secret};
use kvdb_net::invalid;

use crate::dialects::{self, ENCRYPTED};
use crate::schema::NOTICE;

/// Variables that are the default of an option: the variable, the option, and its values.
const DEFAULTS: &[(&str, &str, &[&str])] = &[
    ("PGCHANNELBINDING", "channel_binding", &["disable", "prefer", "require"]),
    ("PGGSSENCMODE", "gssencmode", &["disable", "prefer", "require"]),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"]),
    ("PGSSLSNI", "sslsni", &["0", "1"]),
];

/// Variables that ask for a check which kvdb lacks.
const UNCHECKED: [&str; 4] = ["PGSSLCRL", "PGSSLCRLDIR", "PGREQUIREAUTH", "PGREQUIREPEER"];

/// Adds the password and the settings of TLS that the options leave open.
pub(crate) fn read(_endpoints: &[String], mut options: Options, environment: &Environment) -> Result<Options> {
    let given = dialects::translate(&options)?;
    for (variable, option, values) in DEFAULTS {
        if options.get(option).is_none()
            && let Some(value) = one_of(environment, variable, values)?
        {
            options = options.set(option, value);
        }
    }
    for variable in UNCHECKED.into_iter().filter(|variable| environment.get(variable).is_some()) {
        tracing::warn!(target: NOTICE, "{variable} is ignored: kvdb does not have this check");
    }
    tls(password(options, &given, environment), &given, environment)
}

fn password(options: Options, given: &Options, environment: &Environment) -> Options {
    if is_set(given, "password") || is_set(given, "password_file") || given.password_file().is_some() {
        return options;
    }
    // The facade applies kvdb's own variable only to `username`, and not to `user`.
    let own = environment.get("KVDB_PASSWORD").filter(|_| is_set(given, "username"));
    if is_set(given, "passfile") {
        return own.into_iter().fold(options, |options, own| options.password(&Secret::new(own)));
    }
    if let Some(password) = own.or(environment.get("PGPASSWORD")) {
        return options.password(&Secret::new(password));
    }
    match environment.get("PGPASSFILE").map(PathBuf::from).or_else(|| in_home(environment, ".pgpass")) {
        Some(file) => options.set("passfile", file.display()),
        None => options,
    }
}

fn tls(mut options: Options, given: &Options, environment: &Environment) -> Result<Options> {
    let has_authority =
        is_set(given, "ca_file") || is_set(given, "trusted_ca_file") || options.get("sslrootcert") == Some("system");
    let is_implied =
        has_authority || ["cert_file", "cert_key_file", "server_name"].iter().any(|name| is_set(given, name));
    let own = given.get("sslmode").or(is_implied.then_some("verify-full"));
    let inherited = if own.is_none() { sslmode(environment)? } else { None };
    let mode = own.or(inherited).unwrap_or("prefer");
    if let Some(mode) = inherited {
        options = options.set("sslmode", mode);
    }
    if mode == "disable" {
        return Ok(options);
    }
    // A file that was left there for another server must not break a URI that works without it.
    let reads_home = inherited.is_some_and(|mode| ENCRYPTED.contains(&mode)) || (mode == "verify-ca" && !has_authority);
    let file = |variable: &str, name: &str| {
        let usual = || in_home(environment, name).filter(|_| reads_home);
        environment.get(variable).map(PathBuf::from).or_else(usual)
    };
    if !has_authority && ENCRYPTED.contains(&mode) {
        match file("PGSSLROOTCERT", ".postgresql/root.crt") {
            Some(root) if root == Path::new("system") && inherited.is_some() && mode != "verify-full" => {
                return Err(invalid("PGSSLROOTCERT=system needs PGSSLMODE=verify-full: change one of them"));
            }
            Some(root) if root == Path::new("system") => {}
            // With `require`, libpq checks the certificate only if the file exists.
            Some(root) if mode != "require" || root.exists() => {
                options = options.without("sslrootcert").set("ca_file", root.display())
            }
            _ => {}
        }
    }
    if options.get("sslcertmode").or(environment.get("PGSSLCERTMODE")) == Some("disable") {
        return Ok(options);
    }
    let mut has_certificate = is_set(given, "cert_file");
    if !has_certificate
        && let Some(certificate) = file("PGSSLCERT", ".postgresql/postgresql.crt").filter(|file| file.exists())
    {
        // Without a mode, the certificate would imply `verify-full`.
        options = options.without("sslcert").set("cert_file", certificate.display()).set("sslmode", mode);
        has_certificate = true;
    }
    if has_certificate
        && !is_set(given, "cert_key_file")
        && let Some(key) = environment
            .get("PGSSLKEY")
            .map(PathBuf::from)
            .or_else(|| in_home(environment, ".postgresql/postgresql.key"))
    {
        options = options.without("sslkey").set("cert_key_file", key.display());
    }
    Ok(options)
}

fn sslmode(environment: &Environment) -> Result<Option<&str>> {
    let modes = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
    let system = (environment.get("PGSSLROOTCERT") == Some("system")).then_some("verify-full");
    let required = environment.get("PGREQUIRESSL").is_some_and(|value| value.starts_with('1'))
        || environment.get("PGSSLNEGOTIATION") == Some("direct");
    Ok(one_of(environment, "PGSSLMODE", &modes)?.or(system).or(required.then_some("require")))
}

/// Returns the value of a variable. A wrong one is an error: it may be a misspelled demand for protection.
fn one_of(environment: &Environment, variable: &str, values: &[&'static str]) -> Result<Option<&'static str>> {
    let Some(given) = environment.get(variable) else { return Ok(None) };
    match values.iter().find(|value| value.eq_ignore_ascii_case(given.trim())) {
        Some(value) => Ok(Some(value)),
        None => {
            Err(invalid(format!("{variable} is `{}`: set it to one of {}", given.escape_debug(), values.join(", "))))
        }
    }
}

fn is_set(options: &Options, name: &str) -> bool {
    options.get(name).is_some_and(|value| !value.is_empty())
}

/// Returns a file of the home directory if it exists.
fn in_home(environment: &Environment, name: &str) -> Option<PathBuf> {
    Some(Path::new(environment.get("HOME")?).join(name)).filter(|file| file.exists())
}
