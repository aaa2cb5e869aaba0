//! Users, API keys, roles and their permissions, and certificate rules.

use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, PrincipalKind};

use super::client::Client;
use super::tenants::quota_change;
use crate::core::Resend;
use crate::error::ClientError;

/// Items of one page of a listing.
pub(super) const PAGE: u32 = 1_000;

/// Manages users, API keys, roles and permissions. Created cheaply by [`Client::access`]. Grants have the form
/// `publish:topic:orders*`.
///
/// A change whose attempt gets no response is not retried; it fails with [`ClientError::OutcomeUnknown`]. Cancel
/// safety: a change whose future is dropped may still be applied.
///
/// # Errors
/// All methods: [`ClientError::Refused`] with the kind `unauthenticated`, `forbidden`, `invalid_request`, `invalid_name`,
/// `principal_exists` or `last_manager`; [`ClientError::NotFound`], [`ClientError::Unavailable`].
#[derive(Clone)]
pub struct Access {
    client: Client,
}

/// An empty name, such as that of an unset variable, must not select the default.
fn quota_holder(kind: PrincipalKind, name: Option<&str>) -> Result<proto::PrincipalName, ClientError> {
    if name == Some("") {
        lockgate_wire::name::check_principal_name("").map_err(ClientError::Refused)?;
    }
    Ok(proto::PrincipalName { kind: kind.into(), name: name.unwrap_or_default().into() })
}

impl Access {
    pub(super) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Creates a user.
    pub async fn create_user(&self, name: &str, password: &str, grants: Vec<String>) -> Result<(), ClientError> {
        let create = proto::CreateUser { name: name.into(), password: password.into(), grants };
        self.change::<_, proto::CreateUserOk>(create).await.map(drop)
    }

    /// Changes a user's password. Sessions that used the old one must authenticate again.
    pub async fn set_password(&self, user: &str, password: &str) -> Result<(), ClientError> {
        let set = proto::SetPassword { user: user.into(), password: password.into() };
        self.change::<_, proto::SetPasswordOk>(set).await.map(drop)
    }

    /// Creates an API key and returns it. The key cannot be retrieved again.
    pub async fn create_api_key(&self, name: &str, grants: Vec<String>) -> Result<String, ClientError> {
        let create = proto::CreateApiKey { name: name.into(), grants };
        Ok(self.change::<_, proto::CreateApiKeyOk>(create).await?.api_key)
    }

    /// Sets the quotas `publish_rate`, `read_rate` or `connections` of a user or an API key. A limit of `None` removes
    /// one. Without a name, it sets the default that applies to each principal of that kind.
    pub async fn set_quotas(
        &self,
        kind: PrincipalKind,
        name: Option<&str>,
        limits: &[(&str, Option<u64>)],
    ) -> Result<(), ClientError> {
        let change = proto::ChangeQuota { principal: Some(quota_holder(kind, name)?), ..quota_change(limits) };
        self.change::<_, proto::ChangeQuotaOk>(change).await.map(drop)
    }

    /// Returns every quota of a user or an API key, with its limit and usage. Without a name, it returns the defaults.
    pub async fn quotas(
        &self,
        kind: PrincipalKind,
        name: Option<&str>,
    ) -> Result<Vec<proto::QuotaStatus>, ClientError> {
        let describe = proto::DescribeQuota { principal: Some(quota_holder(kind, name)?), ..Default::default() };
        self.client.call(&describe, Resend::Safe).await.map(|proto::DescribeQuotaOk { quotas, .. }| quotas)
    }

    /// Deletes a user or an API key and revokes access for its open sessions.
    pub async fn delete(&self, kind: PrincipalKind, name: &str) -> Result<(), ClientError> {
        let delete = proto::DeletePrincipal { kind: kind as i32, name: name.into() };
        self.change::<_, proto::DeletePrincipalOk>(delete).await.map(drop)
    }

    /// Grants and revokes permissions.
    pub async fn change_grants(
        &self,
        kind: PrincipalKind,
        name: &str,
        grant: Vec<String>,
        revoke: Vec<String>,
    ) -> Result<(), ClientError> {
        let change = proto::ChangeGrants { kind: kind as i32, name: name.into(), grant, revoke };
        self.change::<_, proto::ChangeGrantsOk>(change).await.map(drop)
    }

    /// Lists all users or all API keys, ordered by name.
    pub async fn list(&self, kind: PrincipalKind) -> Result<Vec<proto::Principal>, ClientError> {
        let request = |after| proto::ListPrincipals { kind: kind as i32, after, limit: PAGE };
        all_pages(&self.client, request, |ok: proto::ListPrincipalsOk| (ok.principals, ok.more), |one| &one.name).await
    }

    /// Reports this client's principal and its effective grants.
    pub async fn who_am_i(&self) -> Result<proto::WhoAmIOk, ClientError> {
        self.client.call(&proto::WhoAmI {}, Resend::Safe).await
    }

    /// Creates a role. Principals get it with the grant `assume:role:NAME`.
    pub async fn create_role(&self, name: &str, grants: Vec<String>) -> Result<(), ClientError> {
        let create = proto::ChangeRole { name: name.into(), create: true, grant: grants, ..Default::default() };
        self.change::<_, proto::ChangeRoleOk>(create).await.map(drop)
    }

    /// Grants and revokes permissions of a role.
    pub async fn change_role(&self, name: &str, grant: Vec<String>, revoke: Vec<String>) -> Result<(), ClientError> {
        let change = proto::ChangeRole { name: name.into(), grant, revoke, ..Default::default() };
        self.change::<_, proto::ChangeRoleOk>(change).await.map(drop)
    }

    /// Deletes a role and takes it from every principal.
    pub async fn delete_role(&self, name: &str) -> Result<(), ClientError> {
        let delete = proto::ChangeRole { name: name.into(), delete: true, ..Default::default() };
        self.change::<_, proto::ChangeRoleOk>(delete).await.map(drop)
    }

    /// Lists the roles that the principal can see, ordered by name.
    pub async fn list_roles(&self) -> Result<Vec<proto::Principal>, ClientError> {
        let request = |after| proto::ListRoles { after, limit: PAGE };
        all_pages(&self.client, request, |ok: proto::ListRolesOk| (ok.roles, ok.more), |role| &role.name).await
    }

    /// Authenticates clients as a principal if their TLS certificate has this name, such as `dns:shop.example`.
    pub async fn map_certificate(&self, name: &str, kind: PrincipalKind, principal: &str) -> Result<(), ClientError> {
        let rule = Some(proto::CertificateRule { kind: kind as i32, principal: principal.into() });
        let map = proto::ChangeCertificateRule { name: name.into(), rule };
        self.change::<_, proto::ChangeCertificateRuleOk>(map).await.map(drop)
    }

    /// Deletes a certificate rule and revokes access for its open sessions.
    pub async fn unmap_certificate(&self, name: &str) -> Result<(), ClientError> {
        let unmap = proto::ChangeCertificateRule { name: name.into(), rule: None };
        self.change::<_, proto::ChangeCertificateRuleOk>(unmap).await.map(drop)
    }

    /// Lists all certificate rules, ordered by name.
    pub async fn list_certificate_rules(&self) -> Result<Vec<proto::NamedCertificateRule>, ClientError> {
        let request = |after| proto::ListCertificateRules { after, limit: PAGE };
        all_pages(&self.client, request, |ok: proto::ListCertificateRulesOk| (ok.rules, ok.more), |rule| &rule.name)
            .await
    }

    async fn change<B: Body, A: Body>(&self, change: B) -> Result<A, ClientError> {
        self.client.call(&change, Resend::Never).await
    }
}

/// Collects a listing whose pages continue after the last name. `split` gives a page's items and whether more follow.
pub(super) async fn all_pages<B: Body, A: Body, T>(
    client: &Client,
    request: impl Fn(String) -> B,
    split: impl Fn(A) -> (Vec<T>, bool),
    name: impl Fn(&T) -> &String,
) -> Result<Vec<T>, ClientError> {
    let mut items: Vec<T> = Vec::new();
    loop {
        let request = request(items.last().map(|item| name(item).clone()).unwrap_or_default());
        let (page, more) = split(client.call(&request, Resend::Safe).await?);
        let more = more && !page.is_empty();
        items.extend(page);
        if !more {
            return Ok(items);
        }
    }
}
