//! Keeps changing the policies of the queues in use. Their limits are never reached, so they must remove nothing.

use lockgate_wire::proto::{AmqpPolicy, ChangeAmqp};

use super::native::Native;
use super::plan::LONG_MS;
use super::queue::record;
use crate::history::AccountingEvent;
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::SECOND;

pub(super) async fn change(host: Host, mut rng: Rng) {
    let mut native = Native::new(&host);
    while !host.is_settling() {
        let (key, limit) = (*rng.pick(&["max-length", "message-ttl"]), LONG_MS / 2 + rng.below(100));
        let policy = Some(Box::new(AmqpPolicy {
            name: rng.below(3).to_string(),
            is_operator: rng.per_mille(300),
            pattern: (*rng.pick(&["[0-9]$", "[024]$", "[123]$"])).into(),
            priority: rng.below(3) as i32,
            definition: [(key.into(), (limit as i64).into())].into(),
            ..Default::default()
        }));
        let (set_policy, delete_policy) = if rng.per_mille(750) { (policy, None) } else { (None, policy) };
        let request = native.send(&ChangeAmqp { set_policy, delete_policy, ..Default::default() }, Vec::new()).await;
        if let Some(Ok(_)) = native.response(request).await {
            record(&host, AccountingEvent::Covered("policy changes"));
        }
        host.sleep(rng.within(SECOND / 5..=2 * SECOND)).await;
    }
}
