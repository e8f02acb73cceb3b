//! The variables and files of libpq, see <https://www.postgresql.org/docs/current/libpq-envars.html>.
//!
//! kvdb does not read `PGHOST`, `PGPORT`, `PGDATABASE`, `PGUSER` and `PGOPTIONS`, because they could make the same URI open
//! another store. For the same reason, kvdb takes only the TLS settings from the service in `PGSERVICE`.

use std::path::{Path, PathBuf};

use kvdb_core::registry::Environment;
use kvdb_core::{Options, Result, Secret};
use kvdb_net::{TlsOptions, invalid};

use crate::config::address::{Address, Lists};
use crate::config::dialects::{self, ENCRYPTED};
use crate::error::NOTICE;

/// Variables that set the default of an option. Each row has the variable, the option and the allowed values.
const DEFAULTS: &[(&str, &str, &[&str])] = &[
    ("PGCHANNELBINDING", "channel_binding", &["disable", "prefer", "require"]),
    ("PGGSSENCMODE", "gssencmode", &["disable", "prefer", "require"]),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"]),
    ("PGSSLSNI", "sslsni", &["0", "1"]),
];

/// Adds the password and the TLS settings from the environment, where the options do not set them.
pub(crate) fn read(endpoints: &[String], mut options: Options, environment: &Environment) -> Result<Options> {
    if options.get("sslmode") == Some("") {
        options = options.without("sslmode");
    }
    let given = dialects::translate(&options)?;
    let settings = Settings::new(environment)?;
    for (variable, option, values) in DEFAULTS {
        if !is_set(&options, option)
            && let Some(value) = one_of(&settings, variable, values)?
        {
            options = options.set(option, value);
        }
    }
    refuse_missing_checks(endpoints, &given, &settings)?;
    tls(password(options, &given, environment), &given, &settings)
}

/// Fails if a variable asks for a check of the server that kvdb lacks. Without the check, the password could reach an impostor.
fn refuse_missing_checks(endpoints: &[String], given: &Options, settings: &Settings<'_>) -> Result<()> {
    if let Some(methods) = settings.get("PGREQUIREAUTH") {
        // Channel binding allows only SCRAM, so it enforces any list that has this method.
        let binding = given.get("channel_binding").or(settings.get("PGCHANNELBINDING"));
        if binding != Some("require") || !methods.split(',').any(|method| method == "scram-sha-256") {
            return Err(invalid(
                "kvdb cannot do what PGREQUIREAUTH asks for: unset it, and use `channel_binding=require`, which allows only SCRAM",
            ));
        }
    }
    // libpq ignores this variable over TCP.
    if settings.get("PGREQUIREPEER").is_some() {
        let list = |name| given.get(name).filter(|list| !list.is_empty()).map(str::to_owned);
        let lists = Lists { host: list("host"), hostaddr: list("hostaddr"), port: list("port") };
        if Address::all(endpoints, &lists)?.iter().any(|server| server.socket().is_some()) {
            return Err(invalid(
                "kvdb cannot do what PGREQUIREPEER asks for: unset it, and protect the directory of the socket",
            ));
        }
    }
    Ok(())
}

fn password(options: Options, given: &Options, environment: &Environment) -> Options {
    if is_set(given, "password") || is_set(given, "password_file") || given.password_file().is_some() {
        return options;
    }
    // `kvdb::connect` uses `KVDB_PASSWORD` only with the option `username`. This line also covers its alias `user`.
    let own = environment.get("KVDB_PASSWORD").filter(|_| is_set(given, "username"));
    if is_set(given, "passfile") && own.is_none() {
        return options;
    }
    if let Some(password) = own.or(environment.get("PGPASSWORD")) {
        return options.password(&Secret::new(password));
    }
    let default = || user_file(environment, ".pgpass", "pgpass.conf");
    match environment.get("PGPASSFILE").map(PathBuf::from).or_else(default) {
        Some(file) => options.set("passfile", file.display()),
        None => options,
    }
}

/// Adds `sslmode` and the TLS files, so that kvdb checks a server at least as strictly as psql does.
fn tls(mut options: Options, given: &Options, settings: &Settings<'_>) -> Result<Options> {
    let has_authority =
        is_set(given, "ca_file") || is_set(given, "trusted_ca_file") || options.get("sslrootcert") == Some("system");
    let is_implied = has_authority || dialects::implies_verification(given);
    let own = given.get("sslmode").or(is_implied.then_some("verify-full"));
    let inherited = if own.is_none() {
        sslmode(settings)?
    } else if dialects::is_mode_from_negotiation(&options)? {
        // `sslnegotiation=direct` only forbids plain text. The environment may still choose among the encrypted modes.
        sslmode(settings)?.filter(|mode| ENCRYPTED.contains(mode))
    } else {
        None
    };
    let mode = inherited.or(own).unwrap_or("prefer");
    if let Some(mode) = inherited {
        options = options.set("sslmode", mode);
    }
    let is_optional = !ENCRYPTED.contains(&mode);
    if mode == "disable" {
        return Ok(options);
    }
    if is_optional && options.get("sslnegotiation").or(settings.get("PGSSLNEGOTIATION")) == Some("direct") {
        return Err(invalid(
            "PGSSLNEGOTIATION=direct asks for TLS, but `sslmode` does not require it: change one of them",
        ));
    }
    // Problems that are errors with an explicit `verify-*` are only warnings if another option raised the mode, so that
    // existing deployments keep connecting.
    let raised = dialects::raised_sslmode(&options);
    let mut checks_authority = has_authority || mode.starts_with("verify");
    match settings.file("PGSSLROOTCERT", "root.crt").filter(|_| !has_authority) {
        Some(root) if root == Path::new("system") && raised.unwrap_or(mode) != "verify-full" => {
            return Err(invalid("PGSSLROOTCERT=system needs `sslmode` or PGSSLMODE verify-full: change one of them"));
        }
        Some(root) if root == Path::new("system") => {}
        // TLS is optional, and this program was built without TLS. It connects in plain text and needs no authority.
        Some(_) if is_optional && kvdb_net::provider().is_err() => {}
        // Unless the mode is `verify-ca` or `verify-full`, libpq checks the certificate only if the root file exists.
        Some(root) if checks_authority || root.exists() => {
            // `sslmode` is set explicitly, because `ca_file` alone would mean `verify-full`.
            options = options.without("sslrootcert").set("ca_file", root.display()).set("sslmode", mode);
            checks_authority = true;
        }
        Some(root) if raised.is_some() => {
            tracing::warn!(target: NOTICE, "PGSSLROOTCERT is ignored: `{}` does not exist", root.display());
        }
        _ => {}
    }
    match revocation_list(settings) {
        Some((_, list)) if checks_authority => {
            return Err(invalid(format!(
                "kvdb cannot check `{}` for revoked certificates, as psql does: to connect without this check, add \
                 `read_env=false` and the options of TLS to the URI",
                list.display()
            )));
        }
        Some((variable, list)) if raised.is_some() => {
            tracing::warn!(target: NOTICE, "{variable} is ignored: kvdb cannot check `{}` for revoked certificates", list.display());
        }
        _ => {}
    }
    identity(options, given, settings, mode)
}

/// Returns the environment's certificate revocation list, and its variable. psql would check that list, and kvdb cannot.
fn revocation_list(settings: &Settings<'_>) -> Option<(&'static str, PathBuf)> {
    let directory = settings.get("PGSSLCRLDIR").map(|directory| ("PGSSLCRLDIR", PathBuf::from(directory)));
    let file = settings.file("PGSSLCRL", "root.crl").map(|file| ("PGSSLCRL", file));
    directory.into_iter().chain(file).find(|(_, list)| list.exists())
}

/// Adds the client's certificate and its key.
fn identity(mut options: Options, given: &Options, settings: &Settings<'_>, mode: &str) -> Result<Options> {
    match options.get("sslcertmode").or(settings.get("PGSSLCERTMODE")) {
        Some("disable") => return Ok(options),
        Some("require") => return Err(invalid("kvdb cannot do what PGSSLCERTMODE=require asks for: remove it")),
        _ => {}
    }
    let key = given.get("cert_key_file").filter(|key| !key.is_empty()).map(PathBuf::from);
    let key = key.or_else(|| settings.file("PGSSLKEY", "postgresql.key"));
    if !is_set(given, "cert_file") {
        let Some(certificate) = settings.file("PGSSLCERT", "postgresql.crt").filter(|file| file.exists()) else {
            return Ok(options);
        };
        let files = TlsOptions {
            cert_file: Some(&certificate),
            cert_key_file: key.as_deref(),
            insecure_skip_verify: true,
            ..TlsOptions::default()
        };
        // The default certificate may be unusable, as when its key needs a passphrase. kvdb then connects without it.
        if settings.get("PGSSLCERT").is_none()
            && let Err(error) = files.client_config()
        {
            tracing::warn!(target: NOTICE, "`{}` is ignored: {}", certificate.display(), error.message());
            return Ok(options);
        }
        // `sslmode` is set explicitly, because `cert_file` alone would mean `verify-full`.
        options = options.without("sslcert").set("cert_file", certificate.display()).set("sslmode", mode);
    }
    Ok(match key.filter(|_| !is_set(given, "cert_key_file")) {
        Some(key) => options.without("sslkey").set("cert_key_file", key.display()),
        None => options,
    })
}

fn sslmode(settings: &Settings<'_>) -> Result<Option<&'static str>> {
    let modes = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
    let system = (settings.get("PGSSLROOTCERT") == Some("system")).then_some("verify-full");
    let required = settings.get("PGREQUIRESSL").is_some_and(|value| value.starts_with('1'))
        || settings.get("PGSSLNEGOTIATION") == Some("direct");
    Ok(one_of(settings, "PGSSLMODE", &modes)?.or(system).or(required.then_some("require")))
}

/// The TLS settings outside the URI. A setting of the service in `PGSERVICE` overrides the variable of the same name.
struct Settings<'a> {
    environment: &'a Environment,
    /// The options of the service, each named like its variable: `sslmode` is `PGSSLMODE`.
    service: Vec<(String, String)>,
}

impl<'a> Settings<'a> {
    fn new(environment: &'a Environment) -> Result<Self> {
        let Some(name) = environment.get("PGSERVICE") else { return Ok(Self { environment, service: Vec::new() }) };
        let own = environment.get("PGSERVICEFILE").map(PathBuf::from);
        let own = own.or_else(|| user_file(environment, ".pg_service.conf", ".pg_service.conf"));
        // Each build of libpq has its own default directory. kvdb uses the directory of Debian's build.
        let shared = Path::new(environment.get("PGSYSCONFDIR").unwrap_or("/etc/postgresql-common"));
        for file in own.into_iter().chain([shared.join("pg_service.conf")]) {
            // The file can hold passwords.
            let services = match std::fs::File::open(&file).and_then(Secret::from_reader) {
                Ok(services) => services,
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    return Err(invalid(format!("{}: {error}, or unset PGSERVICE", file.display())));
                }
                Err(_) => continue,
            };
            if let Some(service) = service(services.reveal(), name) {
                return Ok(Self { environment, service });
            }
        }
        tracing::warn!(target: NOTICE, "PGSERVICE is ignored: set PGSERVICEFILE to the file with this service");
        Ok(Self { environment, service: Vec::new() })
    }

    fn get(&self, variable: &str) -> Option<&str> {
        let own = self.service.iter().find(|(name, value)| name == variable && !value.is_empty());
        own.map(|(_, value)| value.as_str()).or_else(|| self.environment.get(variable))
    }

    /// Returns the file that a variable names. Without the variable, returns `~/.postgresql/{default}` if that file exists.
    fn file(&self, variable: &str, default: &str) -> Option<PathBuf> {
        self.get(variable).map(PathBuf::from).or_else(|| {
            let directory = app_data(self.environment).or_else(|| Some(home(self.environment)?.join(".postgresql")))?;
            Some(directory.join(default)).filter(|file| file.exists())
        })
    }
}

/// Returns the options of the service `name` in a file. See <https://www.postgresql.org/docs/current/libpq-pgservice.html>.
fn service(services: &str, name: &str) -> Option<Vec<(String, String)>> {
    let header = format!("[{name}]");
    let mut lines = services.lines().map(str::trim);
    lines.find(|line| line.starts_with(&header))?;
    let options = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    let variable = |option: &str| format!("PG{}", option.replace('_', "").to_uppercase());
    Some(options.map(|(option, value)| (variable(option), value.to_owned())).collect())
}

/// Returns the value of a variable. An unknown value is an error, because ignoring a typo could switch a check off.
fn one_of(settings: &Settings<'_>, variable: &str, values: &[&'static str]) -> Result<Option<&'static str>> {
    let Some(given) = settings.get(variable) else { return Ok(None) };
    let unknown =
        || invalid(format!("{variable} is `{}`: set it to one of {}", given.escape_debug(), values.join(", ")));
    values.iter().copied().find(|value| value.eq_ignore_ascii_case(given.trim())).ok_or_else(unknown).map(Some)
}

fn is_set(options: &Options, name: &str) -> bool {
    options.get(name).is_some_and(|value| !value.is_empty())
}

/// Returns the file `in_home` in the home directory, or else the file `in_app_data` in [`app_data`], if either exists.
fn user_file(environment: &Environment, in_home: &str, in_app_data: &str) -> Option<PathBuf> {
    let existing = |directory: Option<PathBuf>, name| Some(directory?.join(name)).filter(|file| file.exists());
    existing(home(environment), in_home).or_else(|| existing(app_data(environment), in_app_data))
}

/// Returns the directory of libpq's files on Windows. See <https://www.postgresql.org/docs/current/libpq-pgpass.html>.
fn app_data(environment: &Environment) -> Option<PathBuf> {
    environment.get("APPDATA").filter(|_| cfg!(windows)).map(|directory| Path::new(directory).join("postgresql"))
}

/// Returns the home directory. Without `HOME`, returns the home directory of the user's account, as libpq does.
fn home(environment: &Environment) -> Option<PathBuf> {
    let account = || std::env::var_os("HOME").is_none_or(|home| home.is_empty()).then(std::env::home_dir).flatten();
    environment.get("HOME").map(PathBuf::from).or_else(account)
}
