//! The cluster's runtime settings.

use std::collections::BTreeMap;

use axum::Json;
use lockgate_wire::proto;
use utoipa_axum::routes;

use super::Routes;
use crate::error::Result;
use crate::extract::Body;
use crate::json::all;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_settings, change_settings))
}

response! {
    /// A setting as in effect on the responding node.
    RuntimeSetting from setting: proto::RuntimeSetting {
        name: String,
        value: String,
        /// `catalog`, `default`, or the place in the node's configuration.
        from: String,
        /// The value that applies if the catalog sets none.
        own_value: String,
        default_value: String,
        allowed: String,
        description: String,
    }
}
response! { Settings from all_settings: proto::ListSettingsOk { version: u64, items: Vec<RuntimeSetting> = all(all_settings.settings), } }
body! {
    SettingsChange {
        /// An empty value restores the default.
        set: BTreeMap<String, String>,
        /// Fails with 412 unless this is the current version.
        if_version: Option<u64>,
    }
}
response! { Version { version: u64, } }

/// List the runtime settings
///
/// They take effect without a restart. Those that need one are in each node's configuration.
#[utoipa::path(get, path = "/v1/settings", responses((status = 200, description = "All of them.", body = Settings)))]
async fn list_settings(session: Session) -> Result<Json<Settings>> {
    Ok(Json(session.admin().settings().await?.into()))
}

/// Change runtime settings on every node
#[utoipa::path(patch, path = "/v1/settings", request_body = SettingsChange,
    responses((status = 200, description = "The new version.", body = Version)))]
async fn change_settings(session: Session, Body(change, _): Body<SettingsChange>) -> Result<Json<Version>> {
    let SettingsChange { set, if_version } = change;
    let proto::ChangeSettingsOk { version } = session.change(proto::ChangeSettings { set, if_version }).await?;
    Ok(Json(Version { version }))
}
