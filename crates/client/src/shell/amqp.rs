//! AMQP's exchanges, bindings, queue declarations and policies.

use lockgate_wire::name::DEFAULT_PART;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpBinding, AmqpExchange, AmqpListing, AmqpPolicy, AmqpQueue};

use super::client::Client;
use crate::core::Resend;
use crate::error::ClientError;

/// Manages the definitions that AMQP clients use. Created cheaply by [`Client::amqp`].
///
/// A namespace is a virtual host, written `NAMESPACE` or `TENANT/NAMESPACE`. Every change is idempotent, and every broker
/// honors it once it has succeeded. Cancel safety: a change whose future is dropped may still be applied.
///
/// # Errors
/// All methods: [`ClientError::Refused`] with the kind `forbidden`, `invalid_request`, `topic_exists` for a different
/// declaration of the name, or `partition_not_owned` for another connection's exclusive queue;
/// [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
#[derive(Clone)]
pub struct Amqp {
    client: Client,
}

impl Client {
    /// Returns a handle for managing AMQP exchanges, bindings and queues.
    pub fn amqp(&self) -> Amqp {
        Amqp { client: self.clone() }
    }
}

impl Amqp {
    /// Returns the tenant in which this principal's virtual hosts are.
    pub async fn tenant(&self) -> Result<String, ClientError> {
        let own: proto::WhoAmIOk = self.client.call(&proto::WhoAmI {}, Resend::Safe).await?;
        Ok(if own.tenant.is_empty() { DEFAULT_PART.to_owned() } else { own.tenant })
    }

    /// Creates an exchange, unless an equivalent one exists.
    pub async fn declare_exchange(&self, exchange: AmqpExchange) -> Result<(), ClientError> {
        self.change(Change::DeclareExchange(exchange).into()).await.map(drop)
    }

    /// Deletes an exchange with its bindings, if it exists.
    pub async fn delete_exchange(&self, namespace: &str, name: &str) -> Result<(), ClientError> {
        let exchange = AmqpExchange { namespace: namespace.into(), name: name.into(), ..Default::default() };
        self.change(Change::DeleteExchange(exchange).into()).await.map(drop)
    }

    /// Creates a queue, unless an equivalent one exists. Returns the full name of its topic.
    pub async fn declare_queue(&self, queue: AmqpQueue) -> Result<String, ClientError> {
        // An operator may carry over a queue that another broker has named.
        let request = proto::ChangeAmqp { is_server_named: true, ..Change::DeclareQueue(queue).into() };
        Ok(self.change(request).await?.topic)
    }

    /// Deletes a queue with its messages and bindings, if it exists.
    pub async fn delete_queue(&self, namespace: &str, name: &str) -> Result<(), ClientError> {
        let queue = AmqpQueue { namespace: namespace.into(), name: name.into(), ..Default::default() };
        let request = proto::ChangeAmqp::from(Change::DeleteQueue(queue));
        // A second attempt could delete a queue that was declared again meanwhile.
        let _: proto::ChangeAmqpOk = self.client.call(&request, Resend::Never).await?;
        Ok(())
    }

    /// Adds a binding, unless it exists.
    pub async fn bind(&self, binding: AmqpBinding) -> Result<(), ClientError> {
        self.change(Change::Bind(binding).into()).await.map(drop)
    }

    /// Removes the binding with exactly this routing key and these arguments, if it exists.
    pub async fn unbind(&self, binding: AmqpBinding) -> Result<(), ClientError> {
        self.change(Change::Unbind(binding).into()).await.map(drop)
    }

    /// Lists the visible exchanges of one namespace or of all, without the predeclared ones.
    pub async fn exchanges(&self, namespace: Option<&str>) -> Result<Vec<AmqpExchange>, ClientError> {
        Ok(self.list(AmqpListing::Exchanges, namespace).await?.exchanges)
    }

    /// Lists the bindings whose ends are both visible, without those of the default exchange.
    pub async fn bindings(&self, namespace: Option<&str>) -> Result<Vec<AmqpBinding>, ClientError> {
        Ok(self.list(AmqpListing::Bindings, namespace).await?.bindings)
    }

    /// Lists the visible queues, whichever protocol created them.
    pub async fn queues(&self, namespace: Option<&str>) -> Result<Vec<proto::ListedAmqpQueue>, ClientError> {
        Ok(self.list(AmqpListing::Queues, namespace).await?.queues)
    }

    /// Creates or replaces a policy or an operator policy. It applies to existing and later queues and exchanges.
    pub async fn set_policy(&self, policy: AmqpPolicy) -> Result<(), ClientError> {
        self.change(proto::ChangeAmqp { set_policy: Some(Box::new(policy)), ..Default::default() }).await.map(drop)
    }

    /// Deletes a policy or an operator policy, if it exists.
    pub async fn delete_policy(&self, namespace: &str, name: &str, is_operator: bool) -> Result<(), ClientError> {
        let policy = AmqpPolicy { namespace: namespace.into(), name: name.into(), is_operator, ..Default::default() };
        self.change(proto::ChangeAmqp { delete_policy: Some(Box::new(policy)), ..Default::default() }).await.map(drop)
    }

    /// Lists the visible policies and operator policies of one namespace or of all.
    pub async fn policies(&self, namespace: Option<&str>) -> Result<Vec<AmqpPolicy>, ClientError> {
        Ok(self.list(AmqpListing::Policies, namespace).await?.policies)
    }

    async fn change(&self, request: proto::ChangeAmqp) -> Result<proto::ChangeAmqpOk, ClientError> {
        self.client.call(&request, Resend::Repeatable).await
    }

    async fn list(&self, listing: AmqpListing, namespace: Option<&str>) -> Result<proto::ListAmqpOk, ClientError> {
        let namespace = namespace.unwrap_or_default().to_owned();
        let mut request = proto::ListAmqp { listing: listing as i32, namespace, ..Default::default() };
        let mut all = proto::ListAmqpOk::default();
        loop {
            let page: proto::ListAmqpOk = self.client.call(&request, Resend::Safe).await?;
            all.exchanges.extend(page.exchanges);
            all.bindings.extend(page.bindings);
            all.policies.extend(page.policies);
            all.queues.extend(page.queues);
            if page.next.is_empty() {
                return Ok(all);
            }
            request.after = page.next;
        }
    }
}
