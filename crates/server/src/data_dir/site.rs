//! Fingerprints where a data directory is, so that backups can tell a copy from its original.

use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use lockgate_engine::Site;
use ring::digest::{SHA256, digest};

/// A container may lack the first.
const HOST_FILES: [&str; 2] = ["/etc/machine-id", "/proc/sys/kernel/hostname"];

/// `None`: the directory cannot be examined.
pub(crate) fn site(directory: &Path) -> Option<Site> {
    let metadata = fs::metadata(directory).ok()?;
    // Not the inode, which some file systems number anew at each mount.
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let mut location = HOST_FILES.map(|file| fs::read(file).unwrap_or_default()).concat();
    location.extend(hardware_address(Path::new("/sys/class/net")).unwrap_or_default());
    location.extend(fs::canonicalize(directory).ok()?.into_os_string().into_vec());
    Some(Site {
        directory: created.map_or(0, |time| time.as_nanos() as u64),
        location: u64::from_le_bytes(*digest(&SHA256, &location).as_ref().first_chunk()?),
    })
}

/// The MAC address of the first network device, which a machine's image does not take along. Virtual interfaces, as in a
/// container, have no device, and get a new address at each start.
fn hardware_address(interfaces: &Path) -> Option<Vec<u8>> {
    let all = fs::read_dir(interfaces).ok()?.flatten().map(|entry| entry.path());
    fs::read(all.filter(|interface| interface.join("device").exists()).min()?.join("address")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_device_has_a_hardware_address() {
        let interfaces = tempfile::tempdir().unwrap();
        for (name, child, expected) in
            [("br0", "bridge", None), ("eth0", "device", Some("eth0")), ("eth1", "device", Some("eth0"))]
        {
            fs::create_dir_all(interfaces.path().join(name).join(child)).unwrap();
            fs::write(interfaces.path().join(name).join("address"), name).unwrap();
            assert_eq!(hardware_address(interfaces.path()), expected.map(Vec::from));
        }
    }
}
