//! Startup warnings about the steps that remain of a rotation of the cluster secret.

use super::supervise::Node;
use crate::cluster_key::ClusterKey;
use crate::data_dir::{ADMIN_KEY_FILE, accepts_derived_key, is_valid_key};

impl Node {
    /// Whether this start has stored an administrator key that the cluster does not accept, as on a founder's new disk.
    pub(super) fn has_created_invalid_key(&self) -> bool {
        let view = self.status.history.latest().unwrap_or_default();
        let created = self.data.admin_key.as_ref().filter(|_| self.data.is_new);
        view.access.principals().len() > 0 && created.is_some_and(|key| !is_valid_key(&view, key))
    }

    /// Needs the catalog, so the node must be ready.
    pub(super) fn report_secret_rotation(&self, key: &ClusterKey) {
        let view = self.status.history.latest().unwrap_or_default();
        if key.previous.is_some() {
            tracing::warn!(
                "this node still accepts the previous cluster secret; once every node runs with the new one, continue \
                 with `lockgate cluster secret --finish-rotation`"
            );
            if accepts_derived_key(&view, key) {
                tracing::warn!(
                    "the API key admin is derived from the previous cluster secret, which blocks the rotation; create \
                     another key with its grants, then run `lockgate key delete admin`"
                );
            }
        }
        if self.has_created_invalid_key() {
            tracing::warn!(
                "the key in the new file {ADMIN_KEY_FILE} is not valid, because the cluster's secret or its administrator \
                 key was replaced; use an existing API key"
            );
        }
    }
}
