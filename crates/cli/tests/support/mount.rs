//! A small file system of its own for a test, unmounted at its end.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted file system.
pub(crate) struct Mount {
    place: PathBuf,
}

impl Mount {
    /// Makes the directory and mounts a file system of this size there.
    pub(crate) fn new(place: &Path, bytes: u64) -> Self {
        std::fs::create_dir(place).unwrap();
        let mount = Self { place: place.to_owned() };
        mount.run("mount", &["-t", "tmpfs", "-o", &format!("size={bytes},mode=700"), "lockgate-test"]);
        mount
    }

    /// Creates the directory and mounts a new file system of this type, backed by a sparse image file next to it.
    /// `None` if this machine cannot mount it.
    pub(crate) fn image(place: &Path, file_system: &str, bytes: u64) -> Option<Self> {
        let image = place.with_extension("image");
        std::fs::create_dir(place).unwrap();
        std::fs::File::create(&image).unwrap().set_len(bytes).unwrap();
        let formatted = Command::new(format!("mkfs.{file_system}")).arg("-q").arg(&image).output().unwrap();
        assert!(formatted.status.success(), "{}", super::shown(&formatted));
        let mounted = Command::new("mount").args(["-o", "loop"]).args([&image, place]).output().unwrap();
        mounted.status.success().then(|| Self { place: place.to_owned() })
    }

    pub(crate) fn read_only(&self, wanted: bool) {
        self.run("mount", &["-o", if wanted { "remount,ro" } else { "remount,rw" }]);
    }

    /// Gives it another size.
    pub(crate) fn resize(&self, bytes: u64) {
        self.run("mount", &["-o", &format!("remount,size={bytes}")]);
    }

    /// Bytes that can still be written.
    pub(crate) fn free_bytes(&self) -> u64 {
        let facts = rustix::fs::statvfs(&self.place).unwrap();
        facts.f_bavail * facts.f_frsize
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let output = Command::new(program).args(arguments).arg(&self.place).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{program} must be permitted for this test, as to root: {said}");
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Also with files still open: what is left ends with them.
        drop(Command::new("umount").arg("-l").arg(&self.place).output());
    }
}
