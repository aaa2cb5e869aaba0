//! Throttles the workload's tenant now and then, and races topic creations against another tenant's partition quota.

use lockgate_engine::ClusterView;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::Role;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::time::SECOND;

const THROTTLED: &str = "default";
const BOUNDED: &str = "bounded";
const RATES: [&str; 2] = ["publish_rate", "read_rate"];

#[derive(Default)]
pub(super) struct QuotaSetter {
    /// The requests that have succeeded. The first ones are the set-up.
    done: usize,
    in_flight: usize,
    /// Rates may be in force. Like faults, they end before the audit.
    may_throttle: bool,
    is_lifting: bool,
}

impl QuotaSetter {
    /// One that only removes the rates, if the view has any.
    pub(super) fn lifting(view: &ClusterView) -> Option<Self> {
        let may_throttle = !view.access.tenants.get(THROTTLED)?.quotas.is_empty();
        may_throttle.then(|| Self { may_throttle, ..Self::default() })
    }
}

impl Role for QuotaSetter {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(SECOND / 20..=SECOND);
        if self.in_flight > 0 || (io.phase != Phase::Chaos && !self.may_throttle) {
            return;
        }
        (self.in_flight, self.is_lifting) = (1, io.phase != Phase::Chaos);
        let topic = |name: &str| proto::CreateTopic {
            name: format!("{BOUNDED}/default/{name}"),
            partitions: 1,
            settings: [("max_batch_bytes".into(), "8KiB".into())].into(),
            ..Default::default()
        };
        let change = |tenant: &str, set| proto::ChangeQuota {
            tenant: tenant.into(),
            set,
            remove: RATES.map(Into::into).into(),
            ..Default::default()
        };
        match self.done {
            _ if self.is_lifting => io.request(&change(THROTTLED, [].into())),
            step @ 0..2 => io.request(&proto::ChangeTenant {
                name: [THROTTLED, BOUNDED][step].into(),
                create: true,
                ..Default::default()
            }),
            2 => io.request(&change(BOUNDED, [("partitions".into(), 1)].into())),
            _ if io.rng.per_mille(200) => {
                self.in_flight = 2;
                io.request(&topic("a"));
                io.request(&topic("b"))
            }
            _ => {
                self.may_throttle = true;
                let rates = [None, Some(20_000), Some(200_000)];
                let set = RATES.iter().filter_map(|name| Some((name.to_string(), (*io.rng.pick(&rates))?))).collect();
                io.request(&change(THROTTLED, set))
            }
        };
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        use ErrorKind::{NotSupported, PrincipalExists, PrincipalNotFound, QuotaExceeded, TopicExists};
        self.in_flight = self.in_flight.saturating_sub(1);
        match response {
            Ok(_) | Err(Error { kind: NotSupported | PrincipalNotFound, .. }) if self.is_lifting => {
                self.may_throttle = false
            }
            Ok(_) | Err(Error { kind: PrincipalExists | TopicExists | QuotaExceeded, .. }) => self.done += 1,
            // The feature may not be finalized yet, and a catalog recovery may lose the tenant.
            Err(Error { kind: NotSupported | PrincipalNotFound, .. }) => {}
            Err(error) if is_transient(&error) || io.lacks_capacity(&error) => {}
            Err(error) => io.unexpected(format!("a request about quotas failed: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = 0;
    }

    fn pending_work(&self) -> Option<String> {
        (self.in_flight > 0 || self.may_throttle).then(|| "a request about quotas".into())
    }
}
