//! Builds the stores' configuration structs, which other crates cannot create with a struct literal.

/// Returns a configuration with some fields changed, as in `with!(RedbConfig::default(), copy = true)`.
#[macro_export]
macro_rules! with {
    ($config:expr, $($field:ident = $value:expr),+ $(,)?) => {{
        let mut config = $config;
        $(config.$field = $value;)+
        config
    }};
}
