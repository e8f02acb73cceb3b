//! Tests conditional writes, pairs and the encodings of values.

mod conditions;
mod json;
mod pairs;
mod text_files;
