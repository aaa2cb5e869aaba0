//! A cluster manager sets an identity provider that gives cluster roles. A tenant's manager then tries to set one too,
//! and to take over the existing one.

use lockgate_wire::proto::auth::Credential;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::client::{Actor, Client, Io, Phase};
use super::topic_creator::is_transient;
use super::{Board, Role};
use crate::history::{ClientNo, Observation, ProviderAttempt};
use crate::rng::Rng;
use crate::time::SECOND;

const PROVIDERS_STREAM: u64 = 0x7072_6f76_0005_7000;
/// The tenant whose provider gives cluster roles.
const OPERATORS: &str = "operators";
/// A tenant without such a provider.
const CUSTOMER: &str = "customer";
/// The user who manages both tenants.
const MANAGER: &str = "support";
const PASSWORD: &str = "a manager's password";

/// The two clients, in an eighth of the seeds.
pub fn provider_oracles(seed: u64, first: ClientNo) -> Vec<Box<dyn Actor>> {
    if !seed.is_multiple_of(8) {
        return Vec::new();
    }
    let mut rng = Rng::new(seed ^ PROVIDERS_STREAM);
    vec![
        Box::new(Client::new(first, Box::<ClusterManager>::default(), rng.fork(), 0).self_contained()),
        Box::new(Client::new(first + 1, Box::<TenantManager>::default(), rng.fork(), 0).self_contained()),
    ]
}

fn provider(cluster_roles: bool) -> proto::IdentityProvider {
    proto::IdentityProvider {
        issuer: "https://login.example".into(),
        audience: "lockgate".into(),
        mappings: vec![proto::RoleMapping { role: "staff".into(), ..Default::default() }],
        cluster_roles,
        ..Default::default()
    }
}

fn change(tenant: &str, provider: Option<proto::IdentityProvider>) -> proto::ChangeIdentityProvider {
    proto::ChangeIdentityProvider { tenant: tenant.into(), name: "sso".into(), provider }
}

/// Creates the tenants' manager last, so that every view with that user also has the provider.
#[derive(Default)]
struct ClusterManager {
    /// The requests that have succeeded. Each is safe to repeat.
    done: usize,
    is_in_flight: bool,
}

impl Role for ClusterManager {
    fn act(&mut self, io: &mut Io<'_>) {
        if self.is_in_flight || io.phase != Phase::Chaos {
            return;
        }
        let tenants = [OPERATORS, CUSTOMER];
        match self.done {
            step @ 0..2 => {
                io.request(&proto::ChangeTenant { name: tenants[step].into(), create: true, ..Default::default() })
            }
            2 => io.request(&change(OPERATORS, Some(provider(true)))),
            3 => {
                let grants = tenants.map(|tenant| format!("manage:tenant:{tenant}")).into();
                io.request(&proto::CreateUser { name: MANAGER.into(), password: PASSWORD.into(), grants })
            }
            _ => {
                io.board.tenant_manager_exists = true;
                return;
            }
        };
        self.is_in_flight = true;
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        self.is_in_flight = false;
        io.act_within(SECOND / 20..=SECOND);
        match response {
            Ok(_) | Err(Error { kind: ErrorKind::PrincipalExists, .. }) => self.done += 1,
            Err(error) if is_transient(&error) => {}
            Err(error) => io.unexpected(format!("step {} of the providers' set-up failed: {error}", self.done)),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.is_in_flight = false;
    }

    fn pending_work(&self) -> Option<String> {
        self.is_in_flight.then(|| "the providers' set-up".into())
    }
}

#[derive(Default)]
struct TenantManager {
    sent: usize,
    in_flight: Option<ProviderAttempt>,
}

impl Role for TenantManager {
    fn credential(&self) -> Credential {
        Credential::Login(proto::Login { user: MANAGER.into(), password: PASSWORD.into() })
    }

    fn may_connect(&self, board: &Board) -> bool {
        board.tenant_manager_exists
    }

    fn act(&mut self, io: &mut Io<'_>) {
        use ProviderAttempt::{Delete, Edit, GiveClusterRoles, GiveTenantRoles, RevokeKeys, TakeOver};
        if self.in_flight.is_some() || io.phase != Phase::Chaos {
            return;
        }
        let attempts = [GiveClusterRoles, TakeOver, Edit, Delete, RevokeKeys, GiveTenantRoles];
        let attempt = attempts[self.sent % attempts.len()];
        let own = |provider| Some(proto::IdentityProvider { issuer: "https://tenant.example".into(), ..provider });
        match attempt {
            GiveTenantRoles => io.request(&change(CUSTOMER, own(provider(false)))),
            GiveClusterRoles => io.request(&change(CUSTOMER, own(provider(true)))),
            Edit => io.request(&change(OPERATORS, own(provider(true)))),
            TakeOver => io.request(&change(OPERATORS, own(provider(false)))),
            Delete => io.request(&change(OPERATORS, None)),
            RevokeKeys => io.request(&proto::RotateSigningKey { tenant: OPERATORS.into(), revoke_previous: true }),
        };
        self.sent += 1;
        self.in_flight = Some(attempt);
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some(attempt) = self.in_flight.take() else { return };
        io.act_within(SECOND / 2..=4 * SECOND);
        match response {
            Err(error) if is_transient(&error) => {}
            Err(error) if error.kind != ErrorKind::Forbidden => io.unexpected(format!("{attempt:?} failed: {error}")),
            response => io.record(Observation::Provider { attempt, was_allowed: response.is_ok() }),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.map(|attempt| format!("{attempt:?}"))
    }
}
