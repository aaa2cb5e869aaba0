//! The brokers that a client knows, and a connection to each that it needs.
//!
//! Owns the links, and every address that may lead into the cluster: the configured ones for ever, and the newest that brokers
//! told. One link is *home*: there goes what any broker can answer, and it alone looks for brokers while there is none. When it is
//! lost, another connection takes its place.

use std::collections::{BTreeMap, VecDeque};

use lockgate_wire::{HostPort, MonoTime, OutFrame, proto};

use super::Output;
use super::ids::{LinkId, Way};
use super::link::{Link, LinkEvent, Manners, Targets};
use super::retry::Rng;
use super::topology::Place;
use crate::config::{ClientConfig, Credentials};

/// Maximum connections per client. Beyond it, requests use the control connection and follow redirects if necessary.
pub const MAX_CONNECTIONS: usize = 256;
/// Maximum number of advertised addresses to remember; the newest are kept.
pub const MAX_LEARNED_ENDPOINTS: usize = 1_000;
/// An idle connection is closed after one to two times this period.
pub const IDLE_CONNECTION_MS: u64 = 60_000;

/// See the module.
#[derive(Debug)]
pub(super) struct Brokers {
    /// Home is always among them.
    links: BTreeMap<Way, Entry>,
    home: Way,
    last_way: u64,
    /// How many of the endpoints are configured.
    seeds: usize,
    endpoints: Vec<HostPort>,
    /// Where brokers say that they are.
    nodes: BTreeMap<u32, Vec<HostPort>>,
}

#[derive(Debug)]
struct Entry {
    link: Link,
    /// When something was asked of it last.
    used_at: MonoTime,
    /// When the broker last reported that a tenant's rate delays requests.
    throttled_at: Option<MonoTime>,
}

impl Brokers {
    /// As configured, without a connection.
    pub(super) fn new(config: &ClientConfig, now: MonoTime) -> Self {
        let (home, seeds) = (Way(0), config.seeds.clone());
        let targets = Targets { addresses: seeds.clone(), only: None };
        let link = Link::new(Manners::new(config), targets, 0, now);
        Self {
            links: [(home, Entry { link, used_at: now, throttled_at: None })].into(),
            home,
            last_way: home.0,
            seeds: seeds.len(),
            endpoints: seeds,
            nodes: BTreeMap::new(),
        }
    }

    /// Every address that may lead to a broker: the configured ones first.
    pub(super) fn endpoints(&self) -> &[HostPort] {
        &self.endpoints
    }

    pub(super) fn home(&self) -> Way {
        self.home
    }

    pub(super) fn home_link(&self) -> &Link {
        &self.links[&self.home].link
    }

    /// The link of this way, unless nobody needed it any more.
    pub(super) fn link(&self, way: Way) -> Option<&Link> {
        self.links.get(&way).map(|entry| &entry.link)
    }

    /// The link of this way, or the one that replaces it.
    pub(super) fn link_or_home(&self, way: Option<Way>) -> &Link {
        way.and_then(|way| self.link(way)).unwrap_or(self.home_link())
    }

    pub(super) fn link_mut(&mut self, way: Way) -> Option<&mut Link> {
        self.links.get_mut(&way).map(|entry| &mut entry.link)
    }

    /// The way whose connection this is, if it still counts.
    pub(super) fn way_of(&self, id: LinkId) -> Option<Way> {
        self.links.iter().find(|(_, entry)| entry.link.is_current(id)).map(|(way, _)| *way)
    }

    pub(super) fn set_credentials(&mut self, credentials: &Credentials) {
        self.links.values_mut().for_each(|entry| entry.link.manners.credentials = Some(credentials.clone()));
    }

    pub(super) fn set_zone(&mut self, zone: &str) {
        self.links.values_mut().for_each(|entry| zone.clone_into(&mut entry.link.manners.hello.zone));
    }

    pub(super) fn ways(&self) -> Vec<Way> {
        self.links.keys().copied().collect()
    }

    pub(super) fn is_up(&self, way: Way) -> bool {
        self.link(way).is_some_and(Link::is_up)
    }

    pub(super) fn takes_work(&self, way: Way) -> bool {
        self.link(way).is_some_and(Link::takes_work)
    }

    pub(super) fn has_room(&self, way: Way) -> bool {
        self.link(way).is_some_and(Link::has_room)
    }

    pub(super) fn throttled(&mut self, way: Way, now: MonoTime) {
        self.links.entry(way).and_modify(|entry| entry.throttled_at = Some(now));
    }

    /// The timeouts of metered requests run from this time, if they started earlier.
    pub(super) fn throttled_at(&self, way: Way) -> Option<MonoTime> {
        self.links.get(&way)?.throttled_at
    }

    /// Why there is no connection, if the broker has rejected one, such as for a quota.
    pub(super) fn rejection(&self, way: Way) -> Option<String> {
        self.link(way).filter(|link| link.is_rejected).map(Link::silence)
    }

    /// Whether a connection is being made to a broker of which nothing is known yet.
    pub(super) fn is_opening(&self, way: Way) -> bool {
        way != self.home && self.link(way).is_some_and(Link::is_new)
    }

    /// Whether requests can be sent to anybody.
    pub(super) fn is_any_up(&self) -> bool {
        self.links.values().any(|entry| entry.link.is_up())
    }

    /// Whether there is only one broker, as far as is known.
    pub(super) fn is_alone(&self) -> bool {
        self.links.len() == 1 && self.nodes.len() <= 1
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.links.values().filter_map(|entry| entry.link.deadline()).min()
    }

    pub(super) fn tick(
        &mut self,
        way: Way,
        now: MonoTime,
        rng: &mut Rng,
        next: u64,
        out: &mut VecDeque<Output>,
    ) -> Option<LinkEvent> {
        self.link_mut(way)?.tick(now, rng, next, out)
    }

    pub(super) fn close(&mut self, now: MonoTime, out: &mut VecDeque<Output>) {
        self.links.values_mut().for_each(|entry| entry.link.close(now, out));
    }

    /// Sends something that is not the link's own affair; the caller saw that it is up.
    pub(super) fn send(&mut self, way: Way, now: MonoTime, frame: OutFrame, out: &mut VecDeque<Output>) {
        if let Some(entry) = self.links.get_mut(&way) {
            entry.used_at = now;
            entry.link.send(now, frame, out);
        }
    }

    /// The way to where a leader is. Begins a connection if there is none.
    pub(super) fn way_to(&mut self, place: &Place, now: MonoTime) -> Way {
        let there = self.links.iter().filter(|(way, entry)| self.leads_to(**way, &entry.link, place));
        // Of several the longest there, so that what follows takes the same way.
        let there = there.min_by_key(|(_, entry)| {
            let since = entry.link.at_work_since();
            (since.is_none(), since)
        });
        match there {
            Some((way, _)) => *way,
            None if place.endpoints.is_empty() => self.home,
            None => self.open(place.node, place.endpoints.clone(), now).unwrap_or(self.home),
        }
    }

    /// Whether a way leads to this place.
    pub(super) fn is_at(&self, way: Way, place: &Place) -> bool {
        self.link(way).is_some_and(|link| self.leads_to(way, link, place))
    }

    fn leads_to(&self, way: Way, link: &Link, place: &Place) -> bool {
        let is_there = |address| place.endpoints.contains(address);
        (place.node != 0 && link.node() == place.node)
            || (link.is_up() && is_there(link.address()))
            || (!link.is_up() && way != self.home && link.named().iter().any(is_there))
    }

    /// A broker's place by its address, with all that is known of it.
    pub(super) fn place_at(&self, address: HostPort) -> Place {
        match self.nodes.iter().find(|(_, endpoints)| endpoints.contains(&address)) {
            Some((node, endpoints)) => Place { node: *node, endpoints: endpoints.clone() },
            None => Place { node: 0, endpoints: vec![address] },
        }
    }

    /// Where a way leads to; nothing while there is only one broker, and so no other place.
    pub(super) fn place_of(&self, way: Way) -> Option<Place> {
        let link = self.link(way).filter(|_| !self.is_alone())?;
        Some(Place { node: link.node(), endpoints: vec![link.address().clone()] })
    }

    /// A broker to ask that is not this one, each in its turn: some may know no more than that one. Begins a connection to one if there
    /// is none yet.
    pub(super) fn another_than(&mut self, way: Way, now: MonoTime) -> Way {
        let others = self.links.iter().filter(|(other, entry)| **other != way && entry.link.takes_work());
        if let Some((other, _)) = others.min_by_key(|(_, entry)| entry.used_at) {
            return *other;
        }
        self.meet_another(now);
        way
    }

    /// Begins a connection to a broker that has none, if there is one.
    pub(super) fn meet_another(&mut self, now: MonoTime) {
        let is_new = |node: &u32| self.links.values().all(|entry| entry.link.node() != *node);
        if let Some(node) = self.nodes.keys().copied().find(is_new) {
            self.open(node, self.nodes[&node].clone(), now);
        }
    }

    /// What a broker says of the others. Who is alone says nothing new: the way to it is known.
    pub(super) fn learn(&mut self, brokers: &[proto::Broker]) {
        if brokers.len() < 2 {
            return;
        }
        let mut known = std::mem::take(&mut self.nodes);
        for broker in brokers {
            // The one that answers may leave its own out.
            let told = Some(addresses(&broker.endpoints)).filter(|told| !told.is_empty());
            let endpoints = told.or_else(|| known.remove(&broker.node_id)).unwrap_or_default();
            self.nodes.insert(broker.node_id, endpoints);
        }
        let mut told: Vec<HostPort> = Vec::new();
        for address in self.nodes.values().flatten().chain(&self.endpoints[self.seeds..]) {
            if !self.endpoints[..self.seeds].contains(address) && !told.contains(address) {
                told.push(address.clone());
            }
        }
        told.truncate(MAX_LEARNED_ENDPOINTS);
        self.endpoints.truncate(self.seeds);
        self.endpoints.append(&mut told);
        self.aim_home();
        let moved = self.links.iter().filter(|(way, entry)| self.has_moved(**way, &entry.link));
        let moved: Vec<Way> = moved.map(|(way, _)| *way).collect();
        moved.into_iter().for_each(|way| self.aim(way));
    }

    /// Whether the broker of a way beside home is said to be where that does not look for it.
    fn has_moved(&self, way: Way, link: &Link) -> bool {
        let mut told = self.nodes.get(&link.node()).into_iter().flatten();
        way != self.home && told.any(|endpoint| !link.named().contains(endpoint))
    }

    /// Gives another connection the place of home if home takes no work. Tells whether it did.
    pub(super) fn move_home(&mut self) -> bool {
        let working = self.links.iter().filter_map(|(way, entry)| Some((entry.link.at_work_since()?, *way)));
        let Some((_, way)) = working.min().filter(|_| !self.takes_work(self.home)) else { return false };
        self.move_home_to(way);
        true
    }

    /// Home says nothing: the other connection that was heard of last has its place. One that has said nothing since a home was left last
    /// may be that home, and as dead. Tells whether there is one; else one is begun.
    pub(super) fn leave_home(&mut self, now: MonoTime, left_at: Option<MonoTime>) -> bool {
        let others = self.links.iter().filter(|(way, entry)| **way != self.home && entry.link.takes_work());
        let others = others.map(|(way, entry)| (entry.link.heard_at(), *way));
        let Some((_, way)) = others.max().filter(|(heard_at, _)| *heard_at > left_at) else {
            self.meet_another(now);
            return false;
        };
        self.move_home_to(way);
        true
    }

    fn move_home_to(&mut self, way: Way) {
        let left = std::mem::replace(&mut self.home, way);
        self.aim_home();
        // It goes on as the way to the broker that it led to.
        self.aim(left);
    }

    /// Ways beside home of which nothing was asked for long.
    pub(super) fn idle(&self, now: MonoTime) -> Vec<Way> {
        let is_idle =
            |(way, entry): &(&Way, &Entry)| **way != self.home && now.ms_since(entry.used_at) >= IDLE_CONNECTION_MS;
        self.links.iter().filter(is_idle).map(|(way, _)| *way).collect()
    }

    /// Closes a way that nobody needs.
    pub(super) fn leave(&mut self, way: Way, now: MonoTime, out: &mut VecDeque<Output>) {
        if let Some(mut entry) = self.links.remove(&way) {
            entry.link.close(now, out);
        }
    }

    fn open(&mut self, node: u32, endpoints: Vec<HostPort>, now: MonoTime) -> Option<Way> {
        if self.links.len() >= MAX_CONNECTIONS || endpoints.is_empty() {
            return None;
        }
        let link = Link::new(self.home_link().manners.clone(), self.targets(node, endpoints), node, now);
        self.last_way += 1;
        let way = Way(self.last_way);
        self.links.insert(way, Entry { link, used_at: now, throttled_at: None });
        Some(way)
    }

    /// Where to look for a broker: where it is said to be, and wherever else it may turn out to be, as what is said may be wrong.
    fn targets(&self, node: u32, endpoints: Vec<HostPort>) -> Targets {
        let named = endpoints.len();
        let seeds = self.endpoints[..self.seeds].iter().filter(|seed| !endpoints.contains(seed));
        let seeds = seeds.filter(|_| node != 0 || endpoints.is_empty());
        let addresses = endpoints.iter().chain(seeds).cloned().collect();
        Targets { addresses, only: (node != 0).then_some((named, node)) }
    }

    /// A way beside home looks for its broker where that was, and where it is said to be.
    fn aim(&mut self, way: Way) {
        if let Some(link) = self.link(way) {
            let mut endpoints: Vec<HostPort> = link.reached().cloned().into_iter().collect();
            let told = self.nodes.get(&link.node()).into_iter().flatten();
            endpoints.extend(told.filter(|endpoint| link.reached() != Some(endpoint)).cloned());
            let targets = self.targets(link.node(), endpoints);
            self.links.entry(way).and_modify(|entry| entry.link.aim(targets));
        }
    }

    fn aim_home(&mut self) {
        let targets = Targets { addresses: self.endpoints.clone(), only: None };
        self.links.entry(self.home).and_modify(|entry| entry.link.aim(targets));
    }
}

/// Those that can be understood.
pub(super) fn addresses(endpoints: &[String]) -> Vec<HostPort> {
    endpoints.iter().filter_map(|endpoint| HostPort::parse(endpoint).ok()).collect()
}
