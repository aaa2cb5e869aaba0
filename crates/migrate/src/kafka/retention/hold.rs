//! Raises a mirror's exceeded limits in a forced finish, since it may be the only copy of its records.

use std::collections::BTreeMap;

use super::limits::Retained;
use crate::Finding;
use crate::fault::Result;
use crate::kafka::Target;
use crate::kafka::topic::subject;
use crate::retry::retry;

const UNLIMITED: &str = "none";

pub(crate) async fn open_without_loss(target: &Target, name: &str, topic_id: u64) -> Result<Vec<Finding>> {
    let mut raised = BTreeMap::new();
    let mut findings = Vec::new();
    if let Some(retained) = retry(target.timeout, async || Retained::read(target, name).await).await? {
        let values = match retained.excesses().await {
            Ok(excesses) => excesses.iter().map(|one| (one.setting(), one.sufficient.to_string())).collect(),
            // A failover must not depend on reading old records, which may be in an object store.
            Err(_) => vec![("retention_ms", UNLIMITED.to_owned()), ("retention_bytes", UNLIMITED.to_owned())],
        };
        for (setting, value) in values.into_iter().filter(|(setting, _)| retained.setting(setting) != UNLIMITED) {
            let problem = format!("its {setting} was raised to {value}, so that no record expires at once");
            let remedy = format!(
                "once its consumers have caught up, run `lockgate topic alter {} --set {setting}={}`",
                target.full_name(name),
                retained.setting(setting)
            );
            findings.push(Finding::warning(subject(name), problem, remedy));
            raised.insert(setting.to_owned(), value);
        }
    }
    retry(target.timeout, async || target.open(name, topic_id, raised.clone()).await).await?;
    Ok(findings)
}
