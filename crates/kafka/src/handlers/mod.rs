//! One module per family of requests. A handler reads the fields that it needs, in the order of the specification.

pub(crate) mod acls;
mod brokers;
pub(crate) mod client_quotas;
mod config_table;
pub(crate) mod configs;
pub(crate) mod consumer_protocol;
pub(crate) mod epochs;
pub(crate) mod fetch;
pub(crate) mod group_admin;
pub(crate) mod group_offsets;
pub mod import;
pub(crate) mod membership;
pub(crate) mod metadata;
pub(crate) mod offsets;
pub(crate) mod offsets_topic;
mod operations;
pub(crate) mod placement;
mod principals;
pub(crate) mod produce;
pub(crate) mod replicas;
pub(crate) mod sasl;
mod scram;
pub(crate) mod scram_users;
pub(crate) mod share;
pub(crate) mod topic_admin;
mod topic_ids;
pub(crate) mod transactions;
pub(crate) mod unsupported;

pub(crate) use self::fetch::Fetcher;
pub(crate) use self::produce::Pipelines;
pub(crate) use self::sasl::Login;
pub(crate) use self::transactions::Enlistment;
