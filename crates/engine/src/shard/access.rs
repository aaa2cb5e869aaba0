//! Who speaks: credentials are checked, work on secrets is given away and taken back, and changes of access reach the
//! connections that are open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::Command;
use lockgate_catalog::access::{Access, Action, ApiKey, Credential, Grant, Principal, PrincipalKind};
use lockgate_wire::proto::{self, auth};
use lockgate_wire::{ConnectionId, Error, ErrorKind, MonoTime, ShardId};

use super::Shard;
use super::looks::in_doubt;
use crate::controller::METADATA_SHARD;
use crate::limits::{LOOK_FOR_SIGN_INS_EVERY_MS, SECRET_JOBS, WRONG_CREDENTIAL_MS};
use crate::mesh::{AccessChanges, Message, Origin};
use crate::output::{Level, Output};
use crate::request::{ControllerRequest, PartitionRequest, SecretRequest};
use crate::secrets::{Password, SecretJob, SecretResult, SecretToken};
use crate::session::speaker::{Speaker, current};

/// What a job on a secret is for.
enum Purpose {
    /// To let somebody in, if the password is right.
    SignIn(SignIn),
    CreateUser(String, BTreeSet<Grant>),
    SetPassword(String),
    CreateApiKey(String, BTreeSet<Grant>),
}

/// Somebody says who he is.
struct SignIn {
    credential: auth::Credential,
    /// Whose secret it is compared with. `None`: nobody has this name.
    principal: Option<Arc<Principal>>,
    /// Whether that was as new as the catalog's leader had it.
    is_newest: bool,
    /// The number of its refusal and when that is given out, once it failed. To be compared again changes neither.
    refusal: Option<(u64, MonoTime)>,
}

/// The work on secrets of a shard.
#[derive(Default)]
pub(super) struct Secrets {
    jobs: BTreeMap<SecretToken, (Origin, Purpose)>,
    next_token: u64,
    /// Refusals that wait, by their numbers: the first one first.
    refusals: BTreeMap<u64, (MonoTime, Origin, SignIn)>,
    last_refusal: u64,
    /// The last refusal for which the catalog's leader was asked for the newest.
    looked_for: u64,
    /// When the leader may be asked again.
    next_look: MonoTime,
    /// What the log says of whether everybody has to authenticate.
    told: Option<bool>,
}

impl Secrets {
    /// When the next refusal is due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.refusals.first_key_value().map(|(_, (at, ..))| *at)
    }
}

impl Shard {
    /// Whether everybody has to say who he is. Otherwise only this machine is served, and nobody has made a user or a key.
    pub(super) fn needs_authentication(&self) -> bool {
        self.core.node.access.is_exposed || self.view.access.is_required
    }

    /// Says at the start, and when it changes, whether anybody is asked who he is.
    pub(super) fn tell_who_is_asked(&mut self) {
        let is_needed = self.needs_authentication();
        if self.controller.is_none() || self.secrets.told == Some(is_needed) {
            return;
        }
        self.secrets.told = Some(is_needed);
        let message = match is_needed {
            true => "everybody has to authenticate",
            false => {
                "whoever is on this machine may do everything, and nobody else is served: there are no users and no keys yet \
                 (lockgate key create)"
            }
        };
        self.core.log(Level::Info, message);
    }

    pub(super) fn secret_request(&mut self, origin: Origin, request: SecretRequest) -> Result<(), Error> {
        match request {
            SecretRequest::Authenticate(proto::Auth { credential }) => self.authenticate(origin, credential),
            SecretRequest::CreateUser { name, password, grants } => {
                self.start_secret(origin, Purpose::CreateUser(name, grants), SecretJob::Protect(password))
            }
            SecretRequest::SetPassword { user, password } => {
                self.start_secret(origin, Purpose::SetPassword(user), SecretJob::Protect(password))
            }
            SecretRequest::CreateApiKey { name, grants } => {
                self.start_secret(origin, Purpose::CreateApiKey(name, grants), SecretJob::Draw)
            }
        }
    }

    fn start_secret(&mut self, origin: Origin, purpose: Purpose, job: SecretJob) -> Result<(), Error> {
        if self.secrets.jobs.len() >= SECRET_JOBS {
            let message =
                format!("{SECRET_JOBS} passwords and keys are worked on, the most there may be; try again soon");
            return Err(Error::new(ErrorKind::Overloaded, message).with_limit(SECRET_JOBS as u64));
        }
        self.secrets.next_token += 1;
        let token = SecretToken(self.secrets.next_token);
        self.secrets.jobs.insert(token, (origin, purpose));
        self.core.out.push(Output::Secret { token, job });
        Ok(())
    }

    /// A job on a secret ended.
    pub(super) fn secret_done(&mut self, token: SecretToken, result: SecretResult) {
        let Some((origin, purpose)) = self.secrets.jobs.remove(&token) else {
            return self.bug("work on a secret ended that was not started");
        };
        if let Err(error) = self.check_again(origin, &purpose) {
            return self.core.refuse(origin, &error);
        }
        let time = self.core.now.wall;
        let (command, made) = match (purpose, result) {
            (Purpose::SignIn(sign_in), SecretResult::Checked(is_right)) => {
                return self.compared(origin, sign_in, is_right);
            }
            (Purpose::CreateUser(name, grants), SecretResult::Protected(verifiers)) => {
                let (kind, credential) = (PrincipalKind::User, Credential::Password(verifiers));
                (Command::CreatePrincipal { kind, name, credential, grants, is_founding: false, time }, None)
            }
            (Purpose::SetPassword(user), SecretResult::Protected(verifiers)) => {
                (Command::SetPassword { user, verifiers, time }, None)
            }
            (Purpose::CreateApiKey(name, grants), SecretResult::Drawn(bits)) => {
                let key = ApiKey::new(&name, bits);
                let (kind, credential) = (PrincipalKind::ApiKey, key.credential());
                (Command::CreatePrincipal { kind, name, credential, grants, is_founding: false, time }, Some(key))
            }
            (_, SecretResult::Failed(why)) => {
                self.end_authentication(origin.connection);
                return self.core.refuse(origin, &Error::new(ErrorKind::Overloaded, why));
            }
            _ => return self.bug("work on a secret came out as other work"),
        };
        // Its connection may wait with another request already, and waits with one at a time.
        if self.controller.is_none() && !self.has_slot(METADATA_SHARD) {
            let message = "too many requests are on their way to the catalog; nothing was changed, try again soon";
            return self.core.refuse(origin, &Error::new(ErrorKind::Overloaded, message));
        }
        // He was checked again.
        let origin = Origin { access_version: self.view.access.version, ..origin };
        self.ask_controller(origin, ControllerRequest::ChangeAccess { command, made });
    }

    /// Work on a secret takes a while. Whoever was shut out meanwhile, or has left, makes no user and no key any more.
    fn check_again(&mut self, origin: Origin, purpose: &Purpose) -> Result<(), Error> {
        if let Purpose::SignIn(_) = purpose {
            return Ok(());
        }
        let Some(connection) = self.sessions.get_mut(origin.connection) else {
            let message = "the connection ended before its request was carried out";
            return Err(Error::new(ErrorKind::ConnectionLost, message));
        };
        let speaker = &connection.speaker;
        match purpose {
            _ if speaker.unknown_since().is_some() => Err(speaker.needed()),
            Purpose::SetPassword(user) => speaker.check_password_of(user),
            _ => speaker.check_cluster(Action::Manage),
        }
    }

    // ── who speaks ───────────────────────────────────────────────────────────────────────────────────────────────

    fn authenticate(&mut self, origin: Origin, credential: Option<auth::Credential>) -> Result<(), Error> {
        let Some(connection) = self.sessions.get_mut(origin.connection) else { return Ok(()) };
        if let Some(principal) = connection.speaker.principal() {
            let message = format!("this connection has authenticated as {principal}; open another one");
            return Err(Error::new(ErrorKind::InvalidRequest, message));
        }
        connection.is_authenticating = true;
        let Some(credential) = credential else {
            return Err(self.malformed(origin, "Auth brings neither an API key nor a user"));
        };
        let principal = owner_of(&credential, &self.view.access).cloned();
        let is_newest = !self.core.node.shares_catalog();
        self.compare(origin, SignIn { credential, principal, is_newest, refusal: None })
    }

    fn compare(&mut self, origin: Origin, sign_in: SignIn) -> Result<(), Error> {
        let kept = sign_in.principal.as_ref().map(|principal| &principal.credential);
        match &sign_in.credential {
            auth::Credential::ApiKey(text) => {
                let Some(key) = ApiKey::parse(text) else { return Err(self.malformed(origin, "this is no API key")) };
                let is_right = kept.is_some_and(|kept| kept.is(&key.credential()));
                self.compared(origin, sign_in, is_right);
                Ok(())
            }
            auth::Credential::Login(proto::Login { password, .. }) => {
                let hash = match kept {
                    Some(Credential::Password(verifiers)) => Some(verifiers.hash.clone()),
                    Some(Credential::Key(_)) | None => None,
                };
                let job = SecretJob::Check { password: Password(password.clone()), hash };
                let started = self.start_secret(origin, Purpose::SignIn(sign_in), job);
                started.inspect_err(|_| self.end_authentication(origin.connection))
            }
        }
    }

    fn malformed(&mut self, origin: Origin, what: &str) -> Error {
        self.core.metrics.access_malformed += 1;
        self.end_authentication(origin.connection);
        Error::new(
            ErrorKind::Unauthenticated,
            format!("{what}; a key reads lg_NAME_SECRET, as it was shown when it was made"),
        )
    }

    /// A right credential may have been withdrawn while it was compared.
    fn compared(&mut self, origin: Origin, sign_in: SignIn, is_right: bool) {
        let principal = sign_in.principal.as_ref().filter(|_| is_right);
        let principal = principal.and_then(|principal| current(&self.view.access, principal)).cloned();
        let Some(principal) = principal else { return self.refuse_later(origin, sign_in) };
        if let Some(connection) = self.sessions.get_mut(origin.connection) {
            connection.let_in(Speaker::known(principal));
        }
        self.end_authentication(origin.connection);
        self.core.answer(origin, &proto::AuthOk {});
    }

    /// Whoever guesses learns nothing, and learns it late.
    fn refuse_later(&mut self, origin: Origin, mut sign_in: SignIn) {
        let (number, at) = sign_in.refusal.unwrap_or_else(|| {
            self.secrets.last_refusal += 1;
            (self.secrets.last_refusal, self.core.now.mono.plus_ms(WRONG_CREDENTIAL_MS))
        });
        sign_in.refusal = Some((number, at));
        self.secrets.refusals.insert(number, (at, origin, sign_in));
    }

    /// Gives out the refusals that have waited long enough.
    pub(super) fn refuse_wrong_credentials(&mut self) {
        let now = self.core.now.mono;
        while self.secrets.deadline().is_some_and(|at| at <= now)
            && let Some((_, (_, origin, sign_in))) = self.secrets.refusals.pop_first()
        {
            self.core.metrics.access_invalid += 1;
            self.end_authentication(origin.connection);
            let message = "there is no such API key, no such user, or the password is another one";
            let error = Error::new(ErrorKind::Unauthenticated, message);
            let error = if sign_in.is_newest { error } else { in_doubt(&error) };
            self.core.refuse(origin, &error);
            // Who has had his time is not read for another guess.
            self.pass_on_replies();
            self.sessions.look_at(&mut self.core, origin.connection);
        }
    }

    /// Another node may have made a user or a key a moment ago, or given a user another password. While refusals wait, the
    /// catalog's leader is asked for the newest: once for all of them, and not more often however many fail.
    pub(super) fn look_for_sign_ins(&mut self) {
        let (secrets, now) = (&self.secrets, self.core.now.mono);
        let Some((&number, &(_, origin, ref sign_in))) = secrets.refusals.last_key_value() else { return };
        let is_new = number > secrets.looked_for && !sign_in.is_newest;
        let has_way = self.controller.is_some() || self.has_slot(METADATA_SHARD);
        // What has to wait is asked in a later round: connections are looked over every `SWEEP_EVERY_MS`.
        if !is_new || now < secrets.next_look || !has_way || self.is_in_doubt() {
            return;
        }
        self.secrets.looked_for = number;
        self.secrets.next_look = now.plus_ms(LOOK_FOR_SIGN_INS_EVERY_MS);
        // The answer gives nothing back, as nothing is charged for it, and tells by its number whom it is for.
        self.ask_controller(Origin { is_look: true, request_id: number, ..origin }, ControllerRequest::Newest);
    }

    /// This node has what the catalog's leader had when it was asked for the refusals up to this one. Only who has another
    /// secret by now is compared again: guessing costs this node no second hash.
    pub(super) fn looked_for_sign_ins(&mut self, last: u64) {
        let old = self.secrets.refusals.extract_if(..=last, |_, (_, _, sign_in)| !sign_in.is_newest);
        let old: Vec<_> = old.map(|(_, (_, origin, sign_in))| (origin, sign_in)).collect();
        for (origin, sign_in) in old {
            let principal = owner_of(&sign_in.credential, &self.view.access).cloned();
            let version = |owner: &Option<Arc<Principal>>| owner.as_ref().map(|owner| owner.credential_version);
            let is_same = version(&principal) == version(&sign_in.principal);
            let sign_in = SignIn { principal, is_newest: true, ..sign_in };
            if is_same {
                self.refuse_later(origin, sign_in);
            } else if let Err(error) = self.compare(origin, sign_in) {
                self.core.refuse(origin, &error);
            }
        }
    }

    fn end_authentication(&mut self, connection: ConnectionId) {
        if let Some(connection) = self.sessions.get_mut(connection) {
            connection.is_authenticating = false;
        }
    }

    // ── changes ──────────────────────────────────────────────────────────────────────────────────────────────────

    /// The view has other users, keys or grants than the one before: whoever may do less is told.
    pub(super) fn take_access(&mut self) {
        let is_needed = self.needs_authentication();
        let mut changes = AccessChanges::new();
        for connection in self.sessions.refresh_speakers(&self.core, &self.view.access, is_needed) {
            let ended = self.sessions.end_unauthorized(&mut self.core, connection, &self.view);
            self.refuse_parked(connection);
            changes.insert(connection, ended);
        }
        if changes.is_empty() {
            return;
        }
        // At once for all: thousands may have come with the same key, and every partition is asked.
        let here = self.core.shard;
        for shard in (0..self.core.node.shards).map(ShardId).filter(|shard| *shard != here) {
            self.send_mesh(shard, Message::AccessChanged(changes.clone()));
        }
        self.access_changed_at(here, &changes);
    }

    /// What waits for a slot of the mesh was allowed by rules that are gone. The end of a subscription needs no permission,
    /// and its partition has to hear of it.
    fn refuse_parked(&mut self, connection: ConnectionId) {
        let Some(state) = self.sessions.get_mut(connection) else { return };
        let is_end = |message: &Message| {
            matches!(message, Message::Partition { request: PartitionRequest::Unsubscribe { .. }, .. })
        };
        let Some((to, message)) = state.parked.take_if(|(_, message)| !is_end(message)) else { return };
        self.parked[usize::from(to.0)].retain(|parked| *parked != connection);
        if let Message::Partition { origin, .. } | Message::Controller { origin, .. } = message {
            let message = "what this connection may do changed while the request waited; ask again";
            self.core.refuse(origin, &Error::new(ErrorKind::Overloaded, message));
        }
    }

    /// Connections of a shard may do other things than before: these subscriptions are over, and nothing of theirs waits
    /// here any longer. Whoever asks again is checked again.
    pub(super) fn access_changed_at(&mut self, shard: ShardId, changes: &AccessChanges) {
        for (connection, ended) in changes {
            for (id, subscription) in ended {
                self.with_partition(*id, |partition, core| {
                    partition.unsubscribe(core, shard, *connection, *subscription);
                });
            }
        }
        self.partitions.for_each(|partition| {
            partition.answer_fetches_of(&self.core, shard, changes);
            // Nothing else may bring it into the round.
            if partition.has_work(&self.core) {
                self.dirty.insert(partition.id);
            }
        });
    }
}

/// Who has the name that this credential says.
fn owner_of<'a>(credential: &auth::Credential, access: &'a Access) -> Option<&'a Arc<Principal>> {
    match credential {
        auth::Credential::ApiKey(text) => access.principal(PrincipalKind::ApiKey, ApiKey::parse(text)?.name()),
        auth::Credential::Login(login) => access.principal(PrincipalKind::User, &login.user),
    }
}
