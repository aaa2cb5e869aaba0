//! Facts from the world, brought to those whom they concern.

use std::sync::Arc;

use bytes::Bytes;
use lockgate_wire::error::Advice;
use lockgate_wire::op::THROTTLED_PING;
use lockgate_wire::proto::HelloOutcome;
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, Now, Op, OutFrame, proto};

use super::brokers::IDLE_CONNECTION_MS;
use super::call::{self, Finished, Purpose};
use super::context::{Context, Owner};
use super::ids::{LinkId, ProducerKey, ReaderKey, Way};
use super::link::{LinkEvent, Received};
use super::producer::Producer;
use super::subscriber::Subscriber;
use super::timers::TimerKey;
use super::{Core, Input, Output, Topic};
use crate::error::ClientError;

impl Core {
    /// Takes a fact in.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.context.now = now;
        let way = match &input {
            Input::Tick => return self.tick(),
            Input::Disconnected { link, .. } if self.context.failover.has_abandoned(*link) => {
                return self
                    .subscribers
                    .workers
                    .values_mut()
                    .for_each(|one| one.abandoned_link_closed(&mut self.context));
            }
            Input::Connected { link }
            | Input::DialFailed { link, .. }
            | Input::Received { link, .. }
            | Input::BytesReceived { link }
            | Input::Disconnected { link, .. }
            | Input::Written { link, .. } => self.context.brokers.way_of(*link),
        };
        // Else it is of a link that no longer counts.
        let Some(way) = way else { return };
        match input {
            Input::Connected { link } => self.connected(now, link, 0),
            Input::DialFailed { reason, .. } | Input::Disconnected { reason, .. } => self.lose_link(way, reason, false),
            Input::Received { frame, .. } => self.received(way, frame),
            Input::BytesReceived { .. } => {
                if let Some(link) = self.context.brokers.link_mut(way) {
                    link.progressed(now.mono);
                }
            }
            Input::Written { bytes, .. } => {
                if self.context.brokers.link_mut(way).is_some_and(|link| link.written(bytes)) {
                    self.pump_waiting();
                }
            }
            Input::Tick => {}
        }
    }

    /// [`Input::Connected`], with the local TCP port or 0.
    pub(crate) fn connected(&mut self, now: Now, link: LinkId, source_port: u16) {
        self.context.now = now;
        let request = self.context.new_id();
        let Context { brokers, outputs, .. } = &mut self.context;
        if let Some(link) = brokers.way_of(link).and_then(|way| brokers.link_mut(way)) {
            link.connected(request, source_port, outputs);
        }
    }

    fn received(&mut self, way: Way, frame: Frame) {
        let Context { brokers, topology, outputs, now, .. } = &mut self.context;
        let Some(link) = brokers.link_mut(way) else { return };
        match link.received(now.mono, frame, topology.cluster(), outputs) {
            Received::Frame(frame) => {
                if let Err(violation) = self.dispatch(way, frame) {
                    self.lose_link(way, format!("protocol violation by the broker: {violation}"), true);
                } else if self.context.brokers.link(way).is_some_and(|link| link.is_ending())
                    && self.context.is_settled(way)
                {
                    self.lose_link(way, "the broker is shutting down".into(), true);
                }
            }
            Received::Up(outcome) => self.link_up(way, outcome),
            Received::Refused(error) => {
                let reason = error.to_string();
                let finished = self.calls.refused(&mut self.context, way, &error);
                self.finish(finished);
                self.tell_connected(Err(ClientError::Refused(error)));
                self.lose_link(way, reason, true);
            }
            Received::Broken(reason) => self.lose_link(way, reason, true),
            Received::Busy(reason) => {
                self.connect_is_retriable = true;
                self.lose_link(way, reason, true);
            }
            Received::Ignored => {}
        }
    }

    /// Brings a frame to whom it concerns. `Err` says how it breaks the protocol.
    fn dispatch(&mut self, way: Way, frame: Frame) -> Result<(), String> {
        match (frame.kind, frame.op()) {
            // That it came was all there is to it.
            (FrameKind::Response, Some(Op::Ping)) => Ok(()),
            (FrameKind::Response | FrameKind::Error, _) => self.answered(way, frame),
            (FrameKind::Push, Some(Op::Deliver)) => {
                let deliver: proto::Deliver = frame.message().map_err(|error| error.message)?;
                let Some((key, place)) = self.context.subscriber(deliver.subscription_id, way) else { return Ok(()) };
                let Some(reader) = self.subscribers.get_mut(&key) else { return Ok(()) };
                reader.delivered(&mut self.context, place, &deliver, &frame)
            }
            (FrameKind::Push, Some(Op::SubscriptionClosed)) => {
                let closed: proto::SubscriptionClosed = frame.message().map_err(|error| error.message)?;
                if let Some((key, place)) = self.context.subscriber(closed.subscription_id, way) {
                    if let Some(reader) = self.subscribers.get_mut(&key) {
                        reader.closed(&mut self.context, place, closed);
                    }
                    self.drop_if_failed(key);
                }
                Ok(())
            }
            (FrameKind::Push, Some(Op::PartitionsAdded)) => {
                let added: proto::PartitionsAdded = frame.message().map_err(|error| error.message)?;
                let topic = Topic::from_proto(added.topic.unwrap_or_default());
                self.grow(topic.checked().map_err(|error| error.to_string())?);
                Ok(())
            }
            (FrameKind::Push, Some(Op::TopologyUpdate)) => {
                let proto::TopologyUpdate { version, brokers, topics } =
                    frame.message().map_err(|error| error.message)?;
                self.learn(way, &proto::TopologyOk { version, brokers, topics }, true);
                Ok(())
            }
            (FrameKind::Push, Some(Op::Ping)) if frame.payload == THROTTLED_PING => {
                self.context.brokers.throttled(way, self.context.now.mono);
                Ok(())
            }
            (FrameKind::Request, Some(Op::Ping)) if frame.request_id != 0 => {
                self.context.send(way, OutFrame::response(frame.request_id, &proto::PingOk {}));
                Ok(())
            }
            // What is owed is waited for. Everything else is for the next connection: to another broker, or to this one when it
            // is back.
            (FrameKind::Push, Some(Op::GoingAway)) => {
                if let Some(link) = self.context.brokers.link_mut(way) {
                    link.ends();
                }
                if self.context.brokers.move_home() {
                    self.go_on();
                }
                Ok(())
            }
            // What is not known is no business of this build.
            (FrameKind::Push | FrameKind::Request, _) => Ok(()),
        }
    }

    fn answered(&mut self, way: Way, frame: Frame) -> Result<(), String> {
        let owner = self.context.answered(way, frame.request_id);
        if owner.is_some() && (frame.kind, frame.op()) == (FrameKind::Response, Some(Op::Topology)) {
            // Who asked says what is wrong with an answer that cannot be read.
            if let Ok(told) = frame.message() {
                self.learn(way, &told, false);
            }
        }
        match owner {
            Some(Owner::Call(id)) => {
                let finished = self.calls.answered(&mut self.context, id, frame)?;
                self.finish(finished);
                Ok(())
            }
            Some(Owner::Batch(key, partition)) => {
                let Some(producer) = self.producers.get_mut(&key) else { return Ok(()) };
                producer.answered(&mut self.context, &mut self.calls, partition, &frame)?;
                self.drop_if_done(key);
                Ok(())
            }
            // A refusal leaves what was known; the brokers themselves say where else to go.
            Some(Owner::Topology) => {
                let is_size = |kind| matches!(kind, ErrorKind::InvalidRequest | ErrorKind::RequestTooLarge);
                let is_too_much = |error| is_size(Error::from_proto(error).kind);
                let is_refused = frame.kind == FrameKind::Error && frame.message().is_ok_and(is_too_much);
                if is_refused && self.context.topology.ask_for_fewer() {
                    self.context.ask(way);
                }
                Ok(())
            }
            Some(Owner::Reconcile) => self.reconciled(way, &frame),
            Some(Owner::Subscription(key, place)) => match self.subscribers.get_mut(&key) {
                Some(reader) => {
                    reader.answered(&mut self.context, place, &frame)?;
                    self.drop_if_failed(key);
                    Ok(())
                }
                None => Ok(()),
            },
            None => {
                self.context.stats.late_answers += 1;
                Ok(())
            }
        }
    }

    /// What a broker says of who leads, and where the others are. What has another leader now goes there, and who waits for one
    /// waits no longer.
    fn learn(&mut self, way: Way, told: &proto::TopologyOk, is_push: bool) {
        let Context { brokers, topology, .. } = &mut self.context;
        if !topology.is_current(told.version) {
            return;
        }
        brokers.learn(&told.brokers);
        let here = brokers.place_of(way).map(Arc::new);
        let mut news = false;
        for topic in &told.topics {
            match &topic.error {
                None => news |= topology.learn((told.version, is_push), topic, here.as_ref()),
                Some(error) if error.advice() == Advice::Terminal => topology.forget(&topic.name),
                Some(_) => {}
            }
        }
        if news {
            self.calls.leaders_told(&mut self.context);
            for producer in self.producers.values_mut() {
                producer.leaders_told(&mut self.context, &mut self.calls);
            }
            self.drop_done();
            for reader in self.subscribers.values_mut() {
                reader.leaders_told(&mut self.context);
            }
        }
    }

    fn tick(&mut self) {
        for way in self.context.brokers.ways() {
            let next = self.context.new_id();
            let Context { brokers, rng, outputs, now, .. } = &mut self.context;
            if let Some(event) = brokers.tick(way, now.mono, rng, next, outputs) {
                self.link_event(way, event);
            }
        }
        while let Some(key) = self.context.timers.take_due(self.context.now.mono) {
            self.ring(key);
        }
        self.look_for_idle();
    }

    fn ring(&mut self, key: TimerKey) {
        match key {
            TimerKey::Call(id) => {
                let finished = self.calls.tick(&mut self.context, id);
                self.finish(finished);
            }
            TimerKey::Producer(key, partition) => {
                if let Some(producer) = self.producers.get_mut(&key) {
                    producer.tick(&mut self.context, &mut self.calls, partition);
                }
                self.drop_if_done(key);
            }
            TimerKey::Reader(key, place) => {
                if let Some(reader) = self.subscribers.get_mut(&key) {
                    reader.tick_partition(&mut self.context, place);
                }
            }
            TimerKey::Opening(key) => {
                if self.subscribers.get_mut(&key).is_some_and(|reader| reader.tick_opening(&mut self.context)) {
                    self.remove_reader(self.context.now, key);
                }
            }
            TimerKey::Settles(key, partition) => {
                if let Some(worker) = self.subscribers.workers.get_mut(&key) {
                    worker.send_settles(&mut self.context, &mut self.calls, partition);
                }
            }
            TimerKey::Failover => {
                for (way, reason) in super::failover::check(&mut self.context, &self.calls) {
                    self.lose_link(way, reason, false);
                }
            }
            TimerKey::Silence => self.look_at_home(),
        }
    }

    /// Leaves brokers, there or not, that lead nothing of what is open here, and were asked nothing for long.
    fn look_for_idle(&mut self) {
        let now = self.context.now.mono;
        if now.ms_since(self.looked_at) < IDLE_CONNECTION_MS {
            return;
        }
        self.looked_at = now;
        let open = self.producers.values().map(Producer::topic).chain(self.subscribers.topics());
        let open: Vec<_> = open.map(|topic| topic.id).collect();
        for way in self.context.brokers.idle(now) {
            let Context { brokers, topology, .. } = &self.context;
            let leads = open.iter().flat_map(|topic| topology.places(*topic)).any(|place| brokers.is_at(way, place));
            if !leads && self.context.is_quiet(way) {
                self.context.brokers.leave(way, now, &mut self.context.outputs);
                // Whoever waits for it all the same begins it anew.
                self.go_on();
            }
        }
    }

    fn lose_link(&mut self, way: Way, reason: String, close: bool) {
        let Context { brokers, rng, outputs, now, .. } = &mut self.context;
        let event = brokers.link_mut(way).and_then(|link| link.lost(now.mono, reason, close, rng, outputs));
        if let Some(event) = event {
            self.link_event(way, event);
        }
    }

    fn link_event(&mut self, way: Way, event: LinkEvent) {
        match event {
            LinkEvent::Down(reason) => self.link_down(way, &reason),
            LinkEvent::Unreachable(attempts) => {
                let is_retriable = std::mem::take(&mut self.connect_is_retriable);
                if !is_retriable || self.context.now.mono >= self.connect_deadline {
                    self.tell_connected(Err(ClientError::Connect { attempts }));
                }
                let Context { brokers, topology, now, .. } = &mut self.context;
                // Home has looked everywhere, and all that is left is another cluster.
                let is_another = way == brokers.home() && brokers.home_link().has_met_others();
                let are_lost = is_another && topology.is_of(&Bytes::new());
                topology.doubt(|place| brokers.is_at(way, place));
                // Those that are connected may have heard of the new leader as little as this client.
                brokers.meet_another(now.mono);
                if are_lost {
                    self.lose_topics();
                }
                if self.context.brokers.is_any_up() {
                    self.go_on();
                }
            }
        }
        self.context.ask_another(way);
    }

    fn link_up(&mut self, way: Way, outcome: HelloOutcome) {
        self.context.stats.opened(outcome);
        self.context.output(Output::SessionOpened(outcome));
        self.tell_connected(Ok(()));
        let Context { brokers, topology, .. } = &mut self.context;
        if brokers.link(way).is_some_and(|link| topology.is_of(link.cluster())) {
            self.lose_topics();
        }
        self.context.brokers.move_home();
        self.context.ask(way);
        self.send_on();
        // What was read before goes on by one request, ahead of what begins.
        let mut subscriptions = Vec::new();
        for reader in self.subscribers.values_mut() {
            reader.list(&mut self.context, way, &mut subscriptions);
        }
        let list = proto::Reconcile { policy: proto::ReconcilePolicy::Restore as i32, subscriptions };
        if call::check_size(&list, None).is_err() {
            // Too much for one request: each is subscribed to by itself.
            self.subscribe_unanswered(way);
        } else if !list.subscriptions.is_empty() {
            let id = self.context.new_id();
            self.context.request(way, id, Owner::Reconcile, OutFrame::request(id, &list));
        }
        self.read_on();
        if self.context.is_home_silent() {
            self.leave_home();
        }
    }

    /// Another cluster is there: no topic that is open here is one of its own.
    fn lose_topics(&mut self) {
        let error = ClientError::of_another_cluster();
        self.grown.clear();
        let finished = self.calls.lose_topics(&mut self.context, &error);
        self.finish(finished);
        self.shut(&error);
    }

    /// Ends what every producer and reader does, for this reason. Those that the application has stay, to tell it.
    pub(super) fn shut(&mut self, reason: &ClientError) {
        for producer in self.producers.values_mut() {
            producer.shut(&mut self.context, reason);
        }
        self.drop_done();
        let readers: Vec<ReaderKey> = self.subscribers.keys().copied().collect();
        for key in readers {
            if let Some(reader) = self.subscribers.get_mut(&key) {
                reader.shut(&mut self.context, reason);
            }
            self.drop_if_failed(key);
        }
    }

    /// What waited for a connection looks again where to go.
    pub(super) fn go_on(&mut self) {
        self.send_on();
        self.read_on();
    }

    fn send_on(&mut self) {
        self.calls.go_on(&mut self.context);
        for producer in self.producers.values_mut() {
            producer.go_on(&mut self.context, &mut self.calls);
        }
        self.drop_done();
    }

    fn read_on(&mut self) {
        for reader in self.subscribers.values_mut() {
            reader.subscribe(&mut self.context);
        }
    }

    /// The answer to the list of what is read. What it does not speak of, or all if it is a refusal, is asked for one by one.
    fn reconciled(&mut self, way: Way, frame: &Frame) -> Result<(), String> {
        let answer: proto::ReconcileOk = match (frame.kind, frame.op()) {
            (FrameKind::Error, _) => proto::ReconcileOk::default(),
            (_, Some(Op::Reconcile)) => frame.message().map_err(|error| error.message)?,
            _ => return Err(format!("the response to Reconcile has operation {}", frame.op)),
        };
        for one in answer.subscriptions {
            let Some((key, place)) = self.context.subscriber(one.subscription_id, way) else { continue };
            if let Some(reader) = self.subscribers.get_mut(&key) {
                reader.reconciled(&mut self.context, place, one);
            }
            self.drop_if_failed(key);
        }
        self.subscribe_unanswered(way);
        Ok(())
    }

    fn subscribe_unanswered(&mut self, way: Way) {
        for reader in self.subscribers.values_mut() {
            reader.subscribe_unanswered(&mut self.context, way);
        }
    }

    fn link_down(&mut self, way: Way, reason: &str) {
        self.context.stats.disconnections += 1;
        self.context.last_loss = self.context.brokers.link(way).map(|link| link.silence());
        self.context.forget_way(way);
        self.context.brokers.move_home();
        let finished = self.calls.link_down(&mut self.context, way, reason);
        self.finish(finished);
        for producer in self.producers.values_mut() {
            producer.link_down(&mut self.context, way, reason);
        }
        self.drop_done();
        for reader in self.subscribers.values_mut() {
            reader.link_down(&mut self.context, way, reason);
        }
        if self.context.brokers.is_any_up() {
            self.go_on();
        }
    }

    pub(super) fn tell_connected(&mut self, result: Result<(), ClientError>) {
        if !std::mem::replace(&mut self.connect_told, true) {
            self.context.output(Output::Connected(result));
        }
    }

    fn pump_waiting(&mut self) {
        for (key, partition) in std::mem::take(&mut self.context.waiting_for_room) {
            if let Some(producer) = self.producers.get_mut(&key) {
                producer.pump(&mut self.context, &mut self.calls, partition);
            }
            self.drop_if_done(key);
        }
    }

    /// What needs no answer is done as soon as there is somebody to send it to.
    pub(super) fn drop_done(&mut self) {
        self.producers.retain(|_, producer| !producer.is_done());
    }

    pub(super) fn drop_if_done(&mut self, key: ProducerKey) {
        if self.producers.get(&key).is_some_and(Producer::is_done) {
            self.producers.remove(&key);
        }
    }

    fn drop_if_failed(&mut self, key: ReaderKey) {
        if self.subscribers.get(&key).is_some_and(Subscriber::is_failed) {
            self.remove_reader(self.context.now, key);
        }
    }

    /// Brings the ends of calls to those who started them.
    pub(super) fn finish(&mut self, finished: impl IntoIterator<Item = Finished>) {
        for (call, purpose, answer) in finished {
            if let Purpose::Settle(key, partition) = purpose {
                if let Some(worker) = self.subscribers.workers.get_mut(&key) {
                    worker.settled(&mut self.context, partition, call, answer);
                }
                continue;
            }
            let Purpose::Identity(key) = purpose else { continue };
            if let Some(producer) = self.producers.get_mut(&key) {
                producer.identity(&mut self.context, &mut self.calls, answer);
            }
            self.drop_if_done(key);
        }
    }
}
