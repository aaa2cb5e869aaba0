//! The routes under `/v1`, one module per kind of object.

/// The path of a route below a namespace.
macro_rules! in_namespace {
    ($rest:expr) => {
        concat!("/v1/tenants/{tenant}/namespaces/{namespace}", $rest)
    };
}

/// The path of a route below a topic.
macro_rules! in_topic {
    ($rest:expr) => {
        in_namespace!(concat!("/topics/{topic}", $rest))
    };
}

/// The parameters of a path below a topic, with a method for the topic's full name.
macro_rules! topic_path {
    ($name:ident { $($field:ident: $type:ty),* }) => {
        parameters! { $name in Path { tenant: String, namespace: String, topic: String, $($field: $type,)* } }

        impl $name {
            pub(crate) fn name(&self) -> String {
                $crate::names::topic_in(&self.tenant, &self.namespace, &self.topic)
            }
        }
    };
}

mod access;
pub(crate) mod activity;
mod amqp;
mod amqp_messages;
mod amqp_policies;
mod backups;
mod cache_changes;
mod caches;
mod changes;
mod cluster;
mod consumer_groups;
mod cursors;
mod dead_letters;
pub(crate) mod decoding;
mod leases;
mod merge;
pub(crate) mod monitoring;
mod nodes;
mod publishing;
pub(crate) mod quotas;
mod reading;
mod record;
mod search;
mod settings;
mod sign_in;
mod tenants;
mod tokens;
mod topics;
mod transactions;
mod work_groups;

use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

use crate::Api;

/// Items per request of a native listing, and the most that a route returns.
const PAGE: u32 = 1_000;
/// The longest wait of a long poll.
const MAX_WAIT_MS: u32 = 30_000;

type Routes = OpenApiRouter<Api>;

parameters! { NamespacePath in Path { tenant: String, namespace: String, } }
parameters! { TenantPath in Path { tenant: String, } }
topic_path! { TopicPath {} }
topic_path! { GroupPath { group: String } }

parameters! {
    Page in Query {
        /// The `next` of the previous page.
        after: Option<String>,
        /// Default: 1000.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
    }
}

impl Page {
    fn bounds(self) -> crate::error::Result<(String, u32)> {
        Ok((self.after.unwrap_or_default(), crate::error::bounded("limit", self.limit.unwrap_or(PAGE), 1..=PAGE)?))
    }
}

/// The namespace of a path, as a virtual host's full name.
fn vhost(tenant: &str, namespace: &str) -> crate::error::Result<String> {
    Ok(lockgate_wire::amqp::full_namespace(&format!("{tenant}/{namespace}"))?)
}

/// Where the page after these items starts, if there is one.
fn next<T>(items: &[T], more: bool, name: impl Fn(&T) -> &String) -> Option<String> {
    items.last().filter(|_| more).map(|last| name(last).clone())
}

pub(crate) fn all() -> Routes {
    let modules = [
        access::routes,
        activity::routes,
        amqp::routes,
        amqp_messages::routes,
        amqp_policies::routes,
        backups::routes,
        cache_changes::routes,
        caches::routes,
        changes::routes,
        cluster::routes,
        consumer_groups::routes,
        cursors::routes,
        dead_letters::routes,
        leases::routes,
        monitoring::routes,
        nodes::routes,
        publishing::routes,
        quotas::routes,
        reading::routes,
        search::routes,
        settings::routes,
        sign_in::routes,
        tenants::routes,
        tokens::routes,
        topics::routes,
        transactions::routes,
        work_groups::routes,
    ];
    modules.into_iter().fold(Routes::with_openapi(crate::openapi::Base::openapi()), |all, routes| all.merge(routes()))
}
