//! Listing and changing users and API keys, for the requests about ACLs and SCRAM credentials.

use lockgate_catalog::access::Principal;
use lockgate_tasks::RetryPolicy;
use lockgate_wire::error::Advice;
use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, PrincipalKind};
use lockgate_wire::typed::Request;
use lockgate_wire::{Error, ErrorKind, MonoTime};

use crate::context::Cx;
use crate::errors::{Code, Failure, NativeResult, Outcome, confirmed};

/// How long one request repeats changes that the catalog leader has deferred, and how often.
const RETRY: RetryPolicy = RetryPolicy::every(20, 10_000);

/// An anonymous client would lock itself out by creating the first user.
pub(super) async fn require_login(cx: &Cx) -> Outcome<()> {
    let own: proto::WhoAmIOk = cx.call(proto::WhoAmI {}).await.map_err(Failure::of_cluster)?;
    if own.is_anonymous {
        let message = "no users or API keys exist, so everything is allowed; log in with the administrator key, or \
                       run `lockgate user create` first";
        return Err(Failure::new(Code::SecurityDisabled, message));
    }
    Ok(())
}

pub(super) fn check_count(what: &str, count: usize, max: usize) -> Outcome<()> {
    if count <= max {
        return Ok(());
    }
    Err(Failure::new(Code::InvalidRequest, format!("{count} {what} in one request; send at most {max} at a time")))
}

/// Visits the principals that the engine lets the login see.
pub(super) async fn each(
    cx: &Cx,
    kind: PrincipalKind,
    mut visit: impl FnMut(&Principal) -> Outcome<()>,
) -> Outcome<()> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let list = proto::ListPrincipals { kind: kind as i32, after, limit: 0 };
        let page: proto::ListPrincipalsOk = cx.call(list).await.and_then(confirmed).map_err(Failure::of_cluster)?;
        next = page.principals.last().filter(|_| page.more).map(|last| last.name.clone());
        let view = cx.view();
        for principal in page.principals.iter().filter_map(|listed| view.access.principal(kind, &listed.name)) {
            visit(principal.as_ref())?;
        }
    }
    Ok(())
}

pub(super) fn retry_deadline(cx: &Cx) -> MonoTime {
    cx.clock.now().plus_ms(RETRY.timeout_ms)
}

/// The catalog leader defers a change that races with another one. Tools send many at once, and few of them retry.
pub(super) async fn submit<B: Into<Request> + Clone, A: Body>(
    cx: &Cx,
    change: &B,
    deadline: MonoTime,
) -> NativeResult<A> {
    let attempt = || cx.call::<B, A>(change.clone());
    let is_deferred =
        |error: &Error| matches!(error.advice(), Advice::Retry | Advice::Redirect) && cx.clock.now() < deadline;
    RETRY.run(&cx.clock, attempt, is_deferred).await
}

pub(super) async fn provision(cx: &Cx, change: &proto::ProvisionPrincipal, deadline: MonoTime) -> Outcome<()> {
    let provisioned = submit(cx, change, deadline).await;
    provisioned.map(|proto::ProvisionPrincipalOk {}| ()).map_err(|error| failure(error, &change.name))
}

fn failure(error: Error, name: &str) -> Failure {
    let code = match error.kind {
        ErrorKind::Forbidden if !name.contains('/') => {
            let message = format!("{}; a tenant's users are named TENANT/NAME", error.message);
            return Failure::new(Code::ClusterAuthorizationFailed, message);
        }
        ErrorKind::PrincipalNotFound => Code::ResourceNotFound,
        ErrorKind::LastManager => Code::PolicyViolation,
        ErrorKind::NotSupported => Code::UnsupportedVersion,
        ErrorKind::InvalidName => Code::InvalidRequest,
        _ => return Failure::of_cluster(error),
    };
    Failure::new(code, error.message)
}
