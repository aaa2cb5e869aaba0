//! Measures the limits of a coordinator's groups.

use lockgate_engine_base::api::metrics::{Limit, LimitUse};

use super::share::state::MAX_BYTES as MAX_SHARE_BYTES;
use super::state::{Groups, MAX_GROUPS, MAX_OFFSET_BYTES};

pub(super) const REMEDY: &str = "delete unused groups with `lockgate group prune`, or set groups.expire_after";

const GROUPS: Limit = Limit { name: "groups", what: "consumer groups of one coordinator", remedy: REMEDY };
const OFFSET_BYTES: Limit =
    Limit { name: "group_offset_bytes", what: "bytes of one coordinator's committed offsets", remedy: REMEDY };
const SHARE_BYTES: Limit = Limit {
    name: "share_group_bytes",
    what: "bytes of one coordinator's share groups",
    remedy: "delete unused share groups",
};

pub(super) fn measure(groups: &Groups, limits: &mut LimitUse) {
    limits.add(GROUPS, groups.by_name.len(), MAX_GROUPS);
    limits.add(OFFSET_BYTES, groups.offset_bytes, MAX_OFFSET_BYTES);
    limits.add(SHARE_BYTES, groups.shares.bytes, MAX_SHARE_BYTES);
}
