//! Tests of the whole workspace: dependencies, sources and documentation.

mod comments;
mod dependencies;
mod documents;
mod hidden_items;
mod managers;
mod markdown;
mod sources;
mod test_suite;
mod tree;
mod type_names;
