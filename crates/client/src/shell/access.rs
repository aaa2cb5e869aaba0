//! Users, API keys and their permissions.

use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, PrincipalKind};

use super::client::Client;
use crate::core::Resend;
use crate::error::ClientError;

/// Users or keys of one page of a listing.
const PAGE: u32 = 1_000;

/// Manages users, API keys and permissions. Created cheaply by [`Client::access`]. Grants have the form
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
        let mut principals: Vec<proto::Principal> = Vec::new();
        loop {
            let after = principals.last().map(|principal| principal.name.clone()).unwrap_or_default();
            let asked = proto::ListPrincipals { kind: kind as i32, after, limit: PAGE };
            let ok: proto::ListPrincipalsOk = self.client.call(&asked, Resend::Safe).await?;
            let more = ok.more && !ok.principals.is_empty();
            principals.extend(ok.principals);
            if !more {
                return Ok(principals);
            }
        }
    }

    async fn change<B: Body, A: Body>(&self, change: B) -> Result<A, ClientError> {
        self.client.call(&change, Resend::Never).await
    }
}
