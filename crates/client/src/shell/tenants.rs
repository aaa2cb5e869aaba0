//! Tenants with their namespaces, identity providers and signing keys.

use lockgate_wire::proto;

use super::access::{PAGE, all_pages};
use super::client::Client;
use crate::core::Resend;
use crate::error::ClientError;

/// Manages tenants, namespaces and identity providers. Created cheaply by [`Client::tenants`].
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

/// A change of limits that has no holder yet.
pub(super) fn quota_change(limits: &[(&str, Option<u64>)]) -> proto::ChangeQuota {
    let set = limits.iter().filter_map(|&(name, limit)| Some((name.into(), limit?))).collect();
    let remove = limits.iter().filter(|(_, limit)| limit.is_none()).map(|&(name, _)| name.into()).collect();
    proto::ChangeQuota { set, remove, ..Default::default() }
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

    /// Sets quotas by name: `publish_rate`, `read_rate`, `stored_bytes`, `partitions` or `connections`. `None` removes one.
    pub async fn set_quotas(&self, tenant: &str, limits: &[(&str, Option<u64>)]) -> Result<(), ClientError> {
        let change = proto::ChangeQuota { tenant: tenant.into(), ..quota_change(limits) };
        self.client.call(&change, Resend::Never).await.map(|proto::ChangeQuotaOk {}| ())
    }

    /// Returns every quota of a tenant, with its limit and usage.
    pub async fn quotas(&self, tenant: &str) -> Result<Vec<proto::QuotaStatus>, ClientError> {
        let describe = proto::DescribeQuota { tenant: tenant.into(), ..Default::default() };
        self.client.call(&describe, Resend::Safe).await.map(|proto::DescribeQuotaOk { quotas, .. }| quotas)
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

    /// Creates or replaces an identity provider, whose tokens can then be exchanged for the tenant's.
    pub async fn set_provider(
        &self,
        tenant: &str,
        name: &str,
        provider: proto::IdentityProvider,
    ) -> Result<(), ClientError> {
        self.change_provider(tenant, name, Some(provider)).await
    }

    /// Deletes an identity provider and revokes the tokens that were issued through it.
    pub async fn delete_provider(&self, tenant: &str, name: &str) -> Result<(), ClientError> {
        self.change_provider(tenant, name, None).await
    }

    /// Lists a tenant's identity providers and signing keys.
    pub async fn providers(&self, tenant: &str) -> Result<proto::ListIdentityProvidersOk, ClientError> {
        self.client.call(&proto::ListIdentityProviders { tenant: tenant.into() }, Resend::Safe).await
    }

    /// Gives a tenant a new signing key. The tokens of the previous two stay valid unless `revoke_previous` is set.
    pub async fn rotate_signing_key(&self, tenant: &str, revoke_previous: bool) -> Result<(), ClientError> {
        let rotate = proto::RotateSigningKey { tenant: tenant.into(), revoke_previous };
        self.client.call(&rotate, Resend::Never).await.map(|proto::RotateSigningKeyOk {}| ())
    }

    async fn change_provider(
        &self,
        tenant: &str,
        name: &str,
        provider: Option<proto::IdentityProvider>,
    ) -> Result<(), ClientError> {
        let change = proto::ChangeIdentityProvider { tenant: tenant.into(), name: name.into(), provider };
        self.client.call(&change, Resend::Never).await.map(|proto::ChangeIdentityProviderOk {}| ())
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
