//! A tenant gains no partition beyond its quota, whichever leaders planned and applied the commands.

use lockgate_engine::ClusterView;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "partitions_stay_within_quotas";

/// Checks a view. The workload sets a tenant's quota before it creates topics, and never lowers it.
pub fn check(view: &ClusterView) -> Verdict {
    for (name, tenant) in &view.access.tenants {
        let own = view.topics().filter(|topic| topic.name.split('/').next() == Some(name));
        let used: u64 = own.map(|topic| topic.partitions.len() as u64).sum();
        if let Some(limit) = tenant.quotas.get("partitions").filter(|limit| used > **limit) {
            return Err(format!("tenant {name} has {used} partitions, and a quota of {limit}"));
        }
    }
    Ok(())
}
