//! The settings of all nodes. What a setting means is checked before a change is written to the log: builds may differ in
//! that, and must not in what they apply.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind};

use crate::limits::{MAX_SETTING_VALUE_BYTES, MAX_SETTINGS_PER_REQUEST};
use crate::view::ClusterSettings;
use crate::{Catalog, Outcome};

impl Catalog {
    pub(crate) fn change_settings(
        &mut self,
        set: &BTreeMap<String, String>,
        if_version: Option<u64>,
    ) -> Result<Outcome, Error> {
        let settings = &self.view.settings;
        if let Some(wanted) = if_version.filter(|&wanted| wanted != settings.version) {
            let message = format!("the settings have version {}, not {wanted}; read them again", settings.version);
            let mut error = Error::new(ErrorKind::VersionMismatch, message);
            error.details.version = Some(settings.version);
            return Err(error);
        }
        let mut values = settings.values.clone();
        for (name, value) in set {
            if name.len().max(value.len()) > MAX_SETTING_VALUE_BYTES {
                let message = format!("a setting's name or value exceeds {MAX_SETTING_VALUE_BYTES} bytes");
                return Err(Error::new(ErrorKind::InvalidSetting, message).with_limit(MAX_SETTING_VALUE_BYTES as u64));
            }
            if value.is_empty() {
                values.remove(name);
            } else {
                values.insert(name.clone(), value.clone());
            }
        }
        if values.len() > MAX_SETTINGS_PER_REQUEST {
            let message = format!("{} settings would be set; at most {MAX_SETTINGS_PER_REQUEST}", values.len());
            return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_SETTINGS_PER_REQUEST as u64));
        }
        let version = self.applied.0;
        self.view.settings = Arc::new(ClusterSettings { version, values });
        Ok(Outcome::SettingsChanged { version })
    }
}
