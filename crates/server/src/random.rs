//! Random bytes from the kernel.

use rustix::rand::{GetRandomFlags, getrandom};

/// Random bytes from the kernel. The error is the errno.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], i32> {
    let mut bytes = [0; N];
    // Requests this small are never filled partially.
    getrandom(&mut bytes, GetRandomFlags::empty()).map_err(|error| error.raw_os_error())?;
    Ok(bytes)
}
