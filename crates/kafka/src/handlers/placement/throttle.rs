//! The broker configurations with which `kafka-reassign-partitions.sh` limits the rate of its moves.

use lockgate_wire::name::shown;
use lockgate_wire::proto;

use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome};
use crate::handlers::config_table::Config;
use crate::handlers::operations::Authorized;
use crate::handlers::principals;

/// The cluster's setting for both of [`RATES`], whichever broker a request names.
const SETTING: &str = "placement.move_throttle";
const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
/// It has no effect, because a broker has one data directory.
const DIRECTORY_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
/// The setting's bounds. Its 0 means no throttle.
const RATE_RANGE: (u64, u64) = (64 << 10, 64 << 30);

pub(crate) async fn alter(cx: &Cx, configs: &[Config], validate_only: bool) -> Outcome<()> {
    let mut wanted = None;
    for (name, value) in configs.iter().filter(|(name, _)| name != DIRECTORY_RATE) {
        if !RATES.contains(&name.as_str()) {
            let message =
                format!("the broker configuration {} cannot be changed; see `lockgate settings`", shown(name));
            return Err(Failure::new(Code::InvalidRequest, message));
        }
        let invalid = |_| Failure::new(Code::InvalidConfig, format!("{name} must be a number of bytes per second"));
        let rate = value.as_deref().map(str::parse::<u64>).transpose().map_err(invalid)?;
        wanted = wanted.max(Some(rate.map(|rate| rate.clamp(RATE_RANGE.0, RATE_RANGE.1))));
    }
    Authorized::load(cx).await?.check_manages_cluster()?;
    let Some(rate) = wanted.filter(|_| !validate_only) else { return Ok(()) };
    let set = [(SETTING.to_owned(), rate.map(|rate| rate.to_string()).unwrap_or_default())].into();
    let change = proto::ChangeSettings { set, if_version: None };
    let changed = principals::submit::<_, proto::ChangeSettingsOk>(cx, &change, principals::retry_deadline(cx)).await;
    changed.map(drop).map_err(Failure::of_cluster)
}
