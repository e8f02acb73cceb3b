//! The known wrappers: those linked into this program, and those registered at run time.

use std::sync::Arc;

use parking_lot::RwLock;

use super::Wrapper;
use crate::registry::distinct;
use crate::{Error, ErrorKind, Kvdb, Options, Result};

/// A function that creates a wrapper from its options.
///
/// The second argument is the underlying store, which the wrapper can use to send probes that bypass all wrappers.
pub type MakeWrapper = fn(&Options, &Arc<dyn Kvdb>) -> Result<Arc<dyn Wrapper>>;

/// A named constructor for one kind of wrapper.
///
/// Each wrapper crate defines a `pub static FACTORY` and registers it with
/// `inventory::submit! { WrapperRegistration(&FACTORY) }`.
#[derive(derive_more::Debug)]
#[debug("WrapperFactory({} of {})", self.name, self.package)]
pub struct WrapperFactory {
    /// The name that applications pass to [`Handle::add_wrapper`](crate::Handle::add_wrapper).
    pub name: &'static str,
    /// Alternative names for the wrapper, including those used by portworx/kvdb.
    pub aliases: &'static [&'static str],
    /// The name and version of the crate that provides the wrapper.
    pub package: &'static str,
    /// The function that creates the wrapper.
    pub make: MakeWrapper,
}

/// The entry that a wrapper crate passes to `inventory::submit!` to register its factory.
#[derive(Debug)]
pub struct WrapperRegistration(pub &'static WrapperFactory);

inventory::collect!(WrapperRegistration);

static REGISTERED: RwLock<Vec<&'static WrapperFactory>> = RwLock::new(Vec::new());

/// Registers a wrapper at run time, so that it can be added by name. Registering the same factory again has no effect.
///
/// This example registers the `Print` wrapper from the [`Interceptor`](super::Interceptor) example:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use kvdb::wrapper::{Before, Call, End, Interceptor, Placement};
/// # #[derive(Debug)]
/// # struct Print;
/// # impl Interceptor for Print {
/// #     type Note = ();
/// #     fn name(&self) -> &'static str { "print" }
/// #     fn placement(&self) -> Placement { Placement::Observe }
/// #     fn before<'a>(&'a self, _: &Call<'_>) -> Before<'a, ()> { Before::Go(()) }
/// #     fn after(&self, (): (), call: &Call<'_>, _: &End<'_>) { println!("{}", call.operation) }
/// # }
/// use kvdb::wrapper::{WrapperFactory, register_wrapper};
///
/// static PRINT: WrapperFactory = WrapperFactory {
///     name: "print",
///     aliases: &[],
///     package: "myapp 1.0",
///     make: |_options, _store| Ok(std::sync::Arc::new(Print)),
/// };
/// register_wrapper(&PRINT)?;
/// kv.add_wrapper("print", &Options::new())?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Returns `InvalidConfig` if a different factory is already registered under the same name.
pub fn register_wrapper(factory: &'static WrapperFactory) -> Result<()> {
    let mut registered = REGISTERED.write();
    let known = with_linked(&registered);
    if known.iter().any(|present| std::ptr::eq(*present, factory)) {
        return Ok(());
    }
    if let Some(present) = known.iter().find(|present| present.name == factory.name) {
        return Err(Error::new(
            ErrorKind::InvalidConfig,
            format!("two wrappers are named `{}`: {} and {}", factory.name, present.package, factory.package),
        ));
    }
    registered.push(factory);
    Ok(())
}

/// Returns all known wrappers, sorted by name.
#[must_use]
pub fn wrapper_factories() -> Vec<&'static WrapperFactory> {
    with_linked(&REGISTERED.read())
}

fn with_linked(added: &[&'static WrapperFactory]) -> Vec<&'static WrapperFactory> {
    let submitted = inventory::iter::<WrapperRegistration>.into_iter().map(|registration| registration.0);
    distinct(submitted.chain(added.iter().copied()), |factory| factory.name)
}

/// Returns the first wrapper with this name or alias.
pub(super) fn find(name: &str) -> Result<&'static WrapperFactory> {
    let all = wrapper_factories();
    let found: Vec<_> =
        all.iter().copied().filter(|factory| factory.name == name || factory.aliases.contains(&name)).collect();
    if let [used, ignored, ..] = found[..] {
        tracing::warn!(
            target: "kvdb::notice",
            "two wrappers have the name `{name}`; using `{}` of {}, and not `{}` of {}",
            used.name, used.package, ignored.name, ignored.package
        );
    }
    found.first().copied().ok_or_else(|| {
        let known = all.iter().map(|factory| factory.name).collect::<Vec<_>>().join(", ");
        let known = if known.is_empty() { "none".to_owned() } else { known };
        Error::new(
            ErrorKind::UnknownWrapper,
            format!("`{}` is not linked in; linked wrappers are: {known}", name.escape_debug()),
        )
    })
}
