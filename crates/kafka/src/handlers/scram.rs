//! A SCRAM login: finds the user and its verifier, and runs the [exchange](crate::scram) with them.

use std::sync::Arc;

use lockgate_catalog::access::{Credential, Principal, PrincipalKind, ScramMechanism};
use lockgate_catalog::defaults::scram_iterations;

use super::sasl::rejected;
use crate::context::Cx;
use crate::errors::Outcome;
use crate::scram::{self, ClientFirst, Rejection, Server};

/// An exchange that waits for the client's proof.
pub(super) struct Exchange {
    name: String,
    /// Absent if the user does not exist or has no verifier. The exchange looks the same, and fails at its end.
    user: Option<Arc<Principal>>,
    server: Server,
}

impl Exchange {
    /// Reads the client's first message, and returns the server's. `user_of` turns the login name into a user's.
    pub(super) fn start(
        cx: &Cx,
        mechanism: ScramMechanism,
        message: &str,
        user_of: impl Fn(&str) -> Outcome<String>,
    ) -> Outcome<(Self, String)> {
        let first = ClientFirst::parse(message).map_err(|rejection| match rejection {
            Rejection::Malformed => rejected("the first SCRAM message is malformed, or asks for channel binding"),
            Rejection::OtherIdentity => rejected("a user cannot act as another one"),
        })?;
        // Only the subject of a certificate has characters that SCRAM escapes.
        let name = user_of(&first.login)?;
        let user = cx.view().access.principal(PrincipalKind::User, &name).cloned();
        let verifier = user.as_ref().and_then(|user| match &user.credential {
            Credential::Password(verifiers) => verifiers.verifier(mechanism).cloned(),
            _ => None,
        });
        let user = user.filter(|_| verifier.is_some());
        let verifier = verifier.unwrap_or_else(|| {
            let iterations = scram_iterations(cx.environment.settings.scram_iterations, cx.view().defaults_version);
            scram::decoy_verifier(mechanism, &cx.environment.decoy_seed, &name, iterations)
        });
        let (server, challenge) = Server::start(mechanism, &first, verifier, &scram::nonce(&cx.random()));
        Ok((Self { name, user, server }, challenge))
    }

    /// Checks the client's proof. Returns the user and the server's last message, or else the name that has failed.
    pub(super) fn finish(self, message: &str) -> Result<(Arc<Principal>, String), String> {
        self.user.zip(self.server.verify(message)).ok_or(self.name)
    }
}
