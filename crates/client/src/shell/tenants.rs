//! Tenants and their namespaces.

use lockgate_wire::proto;

use super::access::{PAGE, all_pages};
use super::client::Client;
use crate::core::Resend;
use crate::error::ClientError;

/// Manages tenants and namespaces. Created cheaply by [`Client::tenants`].
///
/// A change whose attempt gets no response is not retried; it fails with [`ClientError::OutcomeUnknown`]. Cancel
/// safety: a change whose future is dropped may still be applied.
///
/// # Errors
/// All methods: [`ClientError::Refused`] with the kind `unauthenticated`, `forbidden`, `invalid_request`, `invalid_name`,
/// `principal_exists` or `not_supported`; [`ClientError::NotFound`], [`ClientError::Unavailable`].
#[derive(Clone)]
pub struct Tenants {
    client: Client,
}

impl Client {
    /// Returns a handle for managing tenants and namespaces.
    pub fn tenants(&self) -> Tenants {
        Tenants { client: self.clone() }
    }
}

impl Tenants {
    /// Registers a tenant. Topics that already have its name become its own.
    pub async fn create(&self, name: &str, description: &str) -> Result<(), ClientError> {
        let (name, description) = (name.into(), description.into());
        self.change(proto::ChangeTenant { name, description, create: true, delete: false }).await
    }

    /// Changes a tenant's description.
    pub async fn set_description(&self, name: &str, description: &str) -> Result<(), ClientError> {
        let (name, description) = (name.into(), description.into());
        self.change(proto::ChangeTenant { name, description, create: false, delete: false }).await
    }

    /// Deletes a tenant that has no topics, with its users, API keys and roles, and every grant within it.
    pub async fn delete(&self, name: &str) -> Result<(), ClientError> {
        self.change(proto::ChangeTenant { name: name.into(), delete: true, ..Default::default() }).await
    }

    /// Creates a namespace in a registered tenant.
    pub async fn create_namespace(&self, tenant: &str, name: &str) -> Result<(), ClientError> {
        self.change_namespace(proto::ChangeNamespace { tenant: tenant.into(), name: name.into(), delete: false }).await
    }

    /// Deletes a namespace that has no topics.
    pub async fn delete_namespace(&self, tenant: &str, name: &str) -> Result<(), ClientError> {
        self.change_namespace(proto::ChangeNamespace { tenant: tenant.into(), name: name.into(), delete: true }).await
    }

    /// Lists the tenants and namespaces that the principal can see, ordered by name.
    pub async fn list(&self) -> Result<Vec<proto::TenantSummary>, ClientError> {
        let request = |after| proto::ListTenants { after, limit: PAGE };
        all_pages(&self.client, request, |ok: proto::ListTenantsOk| (ok.tenants, ok.more), |tenant| &tenant.name).await
    }

    async fn change(&self, change: proto::ChangeTenant) -> Result<(), ClientError> {
        let _: proto::ChangeTenantOk = self.client.call(&change, Resend::Never).await?;
        Ok(())
    }

    async fn change_namespace(&self, change: proto::ChangeNamespace) -> Result<(), ClientError> {
        let _: proto::ChangeNamespaceOk = self.client.call(&change, Resend::Never).await?;
        Ok(())
    }
}
