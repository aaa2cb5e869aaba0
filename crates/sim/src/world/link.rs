//! A connection: an ordered byte stream in each direction, with latency, random chunking and a bounded pipe. It can be
//! reset, silenced or throttled.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::oracle::ConnectionHandle;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time, US};

/// The chunk size on a slow path.
const PART_BYTES: usize = 16 << 10;

/// The latency, chunking and buffer size of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkSpeed {
    delay: Time,
    jitter: Time,
    /// Chunks are occasionally split at a random length up to this.
    chunk_bytes: u64,
    chunk_per_mille: u64,
    pipe_bytes: usize,
}

impl LinkSpeed {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Self {
            delay: rng.magnitude(10 * US..=5 * MS),
            jitter: rng.magnitude(10 * US..=5 * MS),
            chunk_bytes: rng.magnitude(1..=4096),
            chunk_per_mille: *rng.pick(&[0, 0, 20, 200]),
            pipe_bytes: rng.magnitude(8 << 10..=1 << 20) as usize,
        }
    }

    pub(crate) fn delay(&self, rng: &mut Rng) -> Time {
        self.delay + rng.below(self.jitter + 1)
    }
}

#[derive(Debug)]
enum Chunk {
    Bytes(Bytes),
    /// The sender closed; nothing follows.
    End,
}

/// An item received from a stream.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    Bytes(Bytes),
    End,
}

/// One direction of a link.
#[derive(Debug)]
pub(crate) struct Stream {
    speed: LinkSpeed,
    /// The bandwidth, if the path is slow.
    bytes_per_second: Option<u64>,
    /// Bytes queued at the sender because the pipe is full.
    waiting: VecDeque<Bytes>,
    waiting_bytes: usize,
    in_flight: VecDeque<(Time, Chunk)>,
    /// Bytes in the pipe that the receiving program has not consumed.
    pipe_bytes: usize,
    last_arrival: Time,
    /// The stream delivers nothing any more.
    is_dead: bool,
}

impl Stream {
    pub(crate) fn new(speed: LinkSpeed) -> Self {
        Self {
            speed,
            bytes_per_second: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            in_flight: VecDeque::new(),
            pipe_bytes: 0,
            last_arrival: 0,
            is_dead: false,
        }
    }

    /// Sets the bandwidth. With `None`, only the pipe's size limits it.
    pub(crate) fn set_bandwidth(&mut self, bytes_per_second: Option<u64>) {
        self.bytes_per_second = bytes_per_second;
    }

    /// Queues bytes for sending.
    pub(crate) fn send(&mut self, bytes: Bytes) {
        self.waiting_bytes += bytes.len();
        self.waiting.push_back(bytes);
    }

    /// The number of bytes that the pipe has not accepted.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Moves as many bytes as fit into the pipe. Returns their number, and the arrival times of the new chunks.
    pub(crate) fn pump(&mut self, now: Time, rng: &mut Rng) -> (usize, Vec<Time>) {
        let (mut taken, mut arrivals) = (0, Vec::new());
        while let Some(bytes) = self.waiting.front_mut() {
            let room = self.speed.pipe_bytes.saturating_sub(self.pipe_bytes);
            if room == 0 {
                break;
            }
            let mut len = bytes.len().min(room);
            if self.bytes_per_second.is_some() {
                len = len.min(PART_BYTES);
            }
            if rng.per_mille(self.speed.chunk_per_mille) {
                len = len.min(rng.within(1..=self.speed.chunk_bytes) as usize);
            }
            let chunk = bytes.split_to(len);
            if bytes.is_empty() {
                self.waiting.pop_front();
            }
            self.waiting_bytes -= len;
            self.pipe_bytes += len;
            taken += len;
            arrivals.push(self.put(now, Chunk::Bytes(chunk), rng));
        }
        (taken, arrivals)
    }

    /// Closes the sending side and drops queued bytes. Returns when the receiver will see the end of the stream.
    pub(crate) fn end(&mut self, now: Time, rng: &mut Rng) -> Time {
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.put(now, Chunk::End, rng)
    }

    fn put(&mut self, now: Time, chunk: Chunk, rng: &mut Rng) -> Time {
        let takes = match (&chunk, self.bytes_per_second) {
            (Chunk::Bytes(bytes), Some(bytes_per_second)) => bytes.len() as Time * SECOND / bytes_per_second,
            _ => 0,
        };
        self.last_arrival = self.last_arrival.max(now + self.speed.delay(rng)) + takes;
        self.in_flight.push_back((self.last_arrival, chunk));
        self.last_arrival
    }

    /// The next item that has arrived by `now`.
    pub(crate) fn arrive(&mut self, now: Time) -> Option<Arrival> {
        if self.is_dead || self.in_flight.front().is_none_or(|(at, _)| *at > now) {
            return None;
        }
        self.in_flight.pop_front().map(|(_, chunk)| match chunk {
            Chunk::Bytes(bytes) => Arrival::Bytes(bytes),
            Chunk::End => Arrival::End,
        })
    }

    /// Frees space in the pipe after the receiver has consumed bytes.
    pub(crate) fn free(&mut self, bytes: usize) {
        self.pipe_bytes -= bytes;
    }

    /// Delays all chunks, in flight and future, until at least `time`.
    pub(crate) fn stall_until(&mut self, time: Time) {
        self.last_arrival = self.last_arrival.max(time);
        self.in_flight.iter_mut().for_each(|(at, _)| *at = (*at).max(time));
    }

    /// Stops delivery permanently.
    pub(crate) fn die(&mut self) {
        self.is_dead = true;
    }

    pub(crate) fn delay(&self, rng: &mut Rng) -> Time {
        self.speed.delay(rng)
    }
}

/// A connection between a client and a shard.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: usize,
    /// The client's handle for it.
    pub(super) handle: ConnectionHandle,
    pub(super) shard: usize,
    pub(super) process: u32,
    pub(super) to_node: Stream,
    pub(super) to_client: Stream,
    /// Bytes that have arrived at the node, but that the shard has not read.
    pub(super) unread: BytesMut,
    /// How many of the unread bytes still occupy the pipe.
    pub(super) in_pipe: usize,
    /// Bytes that the pipe to the client has accepted, not yet reported to the shard.
    pub(super) written: usize,
    /// The client has closed its stream. The shard is notified after it has read all earlier bytes.
    pub(super) ended: bool,
    /// The shard has paused reading.
    pub(super) paused: bool,
    /// The stream contained an invalid frame, and is no longer read.
    pub(super) unreadable: bool,
    /// The shard has asked to close it once its output is flushed.
    pub(super) closing: bool,
    pub(super) client_is_gone: bool,
    pub(super) node_is_gone: bool,
}

impl Link {
    pub(super) fn new((client, handle): (usize, ConnectionHandle), speed: LinkSpeed) -> Self {
        Self {
            client,
            handle,
            shard: 0,
            process: 0,
            to_node: Stream::new(speed),
            to_client: Stream::new(speed),
            unread: BytesMut::new(),
            in_pipe: 0,
            written: 0,
            ended: false,
            paused: false,
            unreadable: false,
            closing: false,
            client_is_gone: false,
            node_is_gone: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_in_order_with_any_chunking() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut stream = Stream::new(LinkSpeed::draw(&mut rng));
            let sent: Vec<u8> = (0..20_000u32).map(|i| (i / 7) as u8).collect();
            sent.chunks(3000).for_each(|part| stream.send(Bytes::copy_from_slice(part)));
            let (mut now, mut got) = (0, Vec::new());
            while got.len() < sent.len() {
                stream.pump(now, &mut rng);
                now += MS;
                while let Some(Arrival::Bytes(bytes)) = stream.arrive(now) {
                    stream.free(bytes.len());
                    got.extend_from_slice(&bytes);
                }
            }
            assert_eq!(got, sent);
        }
    }

    #[test]
    fn a_slow_path_delivers_large_writes_in_chunks() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut stream = Stream::new(LinkSpeed::draw(&mut rng));
            stream.set_bandwidth(Some(1_000_000));
            stream.send(Bytes::from(vec![0; 500_000]));
            let (mut now, mut got) = (0, 0);
            while got < 500_000 {
                stream.pump(now, &mut rng);
                now += MS;
                while let Some(Arrival::Bytes(bytes)) = stream.arrive(now) {
                    assert!(bytes.len() <= PART_BYTES);
                    stream.free(bytes.len());
                    got += bytes.len();
                }
            }
            assert!(now >= SECOND / 2, "seed {seed}: all was there after {now} ns");
        }
    }

    #[test]
    fn a_pipe_whose_receiver_does_not_read_takes_no_more() {
        let mut rng = Rng::new(1);
        let mut stream = Stream::new(LinkSpeed::draw(&mut rng));
        stream.send(Bytes::from(vec![0; 4 << 20]));
        let (taken, _) = stream.pump(0, &mut rng);
        assert!(taken <= 1 << 20);
        assert_eq!(stream.pump(MS, &mut rng).0, 0);
        assert_eq!(stream.waiting_bytes(), (4 << 20) - taken);
    }
}
