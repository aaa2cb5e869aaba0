//! Records every packet in the client's namespace, so that a test can check which addresses clients were shown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::io::{Errno, read};
use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};

use super::network::{Host, Network};

/// Holds more than a whole test's traffic, so that no packet is dropped while the capturing thread waits for a CPU.
const BUFFER_BYTES: usize = 256 << 20;
/// Segmentation offload produces packets of up to 64 KiB plus headers.
const MAX_PACKET_BYTES: usize = 128 << 10;

pub(super) struct Capture {
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<Vec<u8>>,
}

/// The captured packets, concatenated.
pub(super) struct Packets(Vec<u8>);

impl Capture {
    pub(super) fn start(network: &Network) -> Self {
        let open = || socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, Some(eth::ALL));
        let socket = network.on(Host::Client, open).unwrap();
        set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES).unwrap();
        set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_millis(100))).unwrap();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let thread = std::thread::spawn(move || {
            let (mut packets, mut packet) = (Vec::new(), vec![0; MAX_PACKET_BYTES]);
            loop {
                match read(&socket, &mut packet[..]) {
                    Ok(length) => packets.extend_from_slice(&packet[..length]),
                    Err(Errno::AGAIN) if stop.load(Ordering::Relaxed) => return packets,
                    Err(Errno::AGAIN | Errno::INTR) => {}
                    Err(error) => panic!("packet capture failed: {error}"),
                }
            }
        });
        Self { is_stopped, thread }
    }

    pub(super) fn finish(self) -> Packets {
        self.is_stopped.store(true, Ordering::Relaxed);
        Packets(self.thread.join().unwrap())
    }
}

impl Packets {
    /// The first occurrence of `text` with the bytes around it.
    pub(super) fn find(&self, text: &str) -> Option<String> {
        let at = self.0.windows(text.len()).position(|window| window == text.as_bytes())?;
        Some(self.0[at.saturating_sub(200)..self.0.len().min(at + 200)].escape_ascii().to_string())
    }
}
