//! Starting the shards' threads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use crossbeam_channel::Sender;
use lockgate_wire::ShardId;

use super::peers::PeerListener;
use super::supervise::{Event, Node};
use super::{Failure, ServerError, panic_text, resharding};
use crate::clock::{Clock, boot};
use crate::config::{Backend, Config, IoDriver};
use crate::data_dir::recovery_key;
use crate::data_dir::site::site;
use crate::disk::copy_on_write;
use crate::driver::Driver;
use crate::driver::epoll::EpollDriver;
use crate::driver::uring::UringDriver;
use crate::inbox::{InboxSender, inbox};
use crate::objects::{BackupKey, Objects};
use crate::postgres::Database;
use crate::random::random;
use crate::shard_loop::{self, ShardError, ShardSetup};

/// The body of a shard's thread.
type ShardBody = Box<dyn FnOnce() -> Result<(), ShardError> + Send>;

impl Node {
    /// Reshards if necessary, and then starts all shards, which recover in parallel. A cluster member also starts its
    /// peer thread.
    pub(super) fn start_shards(
        &mut self,
        config: &Config,
        peer_listener: Option<PeerListener>,
        backup_key: Option<BackupKey>,
        events: &Sender<Event>,
    ) -> Result<(), ServerError> {
        let (mut data, wanted) = (self.data.clone(), config.clone());
        self.data = self.run_interruptibly("startup", move || {
            resharding::follow_shard_count(&mut data, &wanted)?;
            copy_on_write::prepare_journals(&data.disk);
            Ok(data)
        })?;
        let shards = match config.io_driver {
            IoDriver::Epoll => self.set_up(EpollDriver::new, config, peer_listener, backup_key, events)?,
            IoDriver::Uring => self.set_up(UringDriver::new, config, peer_listener, backup_key, events)?,
        };
        for (id, shard) in (0..).map(ShardId).zip(shards) {
            let component = format!("shard {id}");
            let thread = spawn_shard(id, shard, events.clone());
            let failed = |error| {
                Failure::of(component, format!("its thread could not be started: {}", crate::os_error::explain(&error)))
            };
            self.add_shard(thread.map_err(failed)?);
        }
        Ok(())
    }

    /// Builds the body of each shard's thread, by number.
    fn set_up<D: Driver + Send + 'static>(
        &mut self,
        driver: fn() -> std::io::Result<D>,
        config: &Config,
        peer_listener: Option<PeerListener>,
        backup_key: Option<BackupKey>,
        events: &Sender<Event>,
    ) -> Result<Vec<ShardBody>, ServerError> {
        let drivers: Vec<D> =
            (0..config.shards).map(|_| driver()).collect::<Result<_, _>>().map_err(ServerError::Thread)?;
        let (inboxes, receivers): (Vec<InboxSender>, Vec<_>) =
            drivers.iter().map(|driver| inbox(driver.wake_handle(), config.inbox_capacity)).unzip();
        self.inboxes = inboxes.into();
        let mut node = config.for_node(&self.data.identity, self.data.resume_key.clone());
        node.limits.backup.site = site(&config.data_dir);
        node.access.admin_key.clone_from(&self.data.admin_key);
        node.access.recovery_key = recovery_key::take_requested(&config.data_dir);
        node.boot = boot();
        let (peers, dialler) =
            peer_listener.map(|peer_listener| self.start_peers(peer_listener, events)).transpose()?.unzip();
        (node.cluster, node.peers) = (self.data.identity.cluster, peers);
        let node = Arc::new(node);
        let mut database = match &config.metadata {
            Backend::Postgres(Some(url)) => Some(
                Database::start(url.clone(), &config.placement, self.inboxes[0].clone())
                    .map_err(ServerError::Thread)?,
            ),
            Backend::Postgres(None) | Backend::Raft => None,
        };
        let objects = backup_key.map(|key| Objects::start(config, key).map(Arc::new));
        let objects = objects.transpose().map_err(ServerError::Thread)?;
        let clock = Clock::start();
        let mut shards: Vec<ShardBody> = Vec::new();
        for ((id, driver), inbox) in (0..config.shards).map(ShardId).zip(drivers).zip(receivers) {
            let seed = u64::from_le_bytes(random().map_err(|errno| ServerError::Entropy { errno })?);
            let (sender, ready_status) = (events.clone(), self.status.clone());
            let on_ready = Box::new(move || {
                ready_status.shard(id).ready.store(true, Ordering::Release);
                // Sending fails only if the node has stopped.
                drop(sender.send(Event::ShardReady(id)));
            });
            let sender = events.clone();
            let on_removed = Box::new(move |reason| drop(sender.send(Event::Removed(reason))));
            let setup = ShardSetup {
                id,
                moves_connections: !config.skip_zero_for_clients,
                placement: config.placement.clone(),
                node: node.clone(),
                disk: self.data.disk.clone(),
                synced_mode: self.synced_mode,
                clock,
                seed,
                driver,
                inbox,
                inboxes: self.inboxes.clone(),
                status: self.status.clone(),
                dialler: dialler.clone(),
                database: database.take(),
                objects: objects.clone(),
                on_ready,
                on_removed,
            };
            shards.push(Box::new(move || shard_loop::run(setup)));
        }
        Ok(shards)
    }
}

fn spawn_shard(shard: ShardId, body: ShardBody, events: Sender<Event>) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(format!("shard-{shard}")).spawn(move || {
        let failure = match catch_unwind(AssertUnwindSafe(body)) {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(panic) => Some(format!("it panicked: {}", panic_text(&*panic))),
        };
        // Sending fails only if the supervisor has stopped waiting for this shard.
        drop(events.send(Event::ShardEnded { shard, failure }));
    })
}
