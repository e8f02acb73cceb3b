//! Reads the environment variables of a store's own command-line client.

use std::fs::Metadata;

use kvdb_core::registry::Environment;
use kvdb_core::{Options, Result};

use crate::endpoint::uses_tls;
use crate::options::invalid;

/// Returns whether a variable may turn TLS on: `transport_scheme` is unset, and no endpoint asks for plain text.
#[must_use]
pub fn may_use_tls(endpoints: &[String], options: &Options) -> bool {
    options.get("transport_scheme").is_none() && uses_tls(endpoints, Some("https"), None).is_ok()
}

/// Returns the value of a boolean variable, or `None` if it is unset.
///
/// # Errors
/// Returns `InvalidConfig` if it is neither true nor false.
pub fn flag(environment: &Environment, variable: &str) -> Result<Option<bool>> {
    match environment.get(variable).map(|text| text.trim().to_ascii_lowercase()).as_deref() {
        None => Ok(None),
        Some("true" | "t" | "1") => Ok(Some(true)),
        Some("false" | "f" | "0") => Ok(Some(false)),
        Some(_) => Err(invalid(format!("the environment variable {variable} must be true or false"))),
    }
}

/// Sets each option that is unset to the path in its variable. `files` has pairs of an option and a variable.
///
/// # Errors
/// Fails like [`metadata`].
pub fn with_files<'a>(
    mut options: Options,
    environment: &Environment,
    files: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Options> {
    for (option, variable) in files {
        if let (None, Some(path)) = (options.get(option), environment.get(variable)) {
            metadata(variable, path)?;
            options = options.set(option, path);
        }
    }
    Ok(options)
}

/// Returns the metadata of the file that a variable names.
///
/// # Errors
/// Returns `InvalidConfig` if the file is inaccessible. The error omits the path, in case the variable holds the secret itself.
pub fn metadata(variable: &str, path: &str) -> Result<Metadata> {
    std::fs::metadata(path).map_err(|error| {
        invalid(format!("cannot read the file in the environment variable {variable}: {error}; correct or unset it"))
    })
}
