//! How clients reach a cluster: directly, or through public brokers that forward.

use lockgate_engine::NodeConfig;

use crate::rng::Rng;

/// The address of the load balancer. It names no node, so each connection goes to a random public one.
const SHARED_ADDRESS: &str = "balancer:7400";

#[derive(Clone, Debug, Default)]
pub(super) struct Layout {
    /// For the run's summary; `None`: every broker is public and has its own address.
    pub(super) name: Option<&'static str>,
    /// The indexes of the nodes that clients can reach.
    public: Vec<usize>,
    is_shared: bool,
    /// Addresses that no client of a public broker may see.
    pub(super) private_addresses: Vec<String>,
}

impl Layout {
    /// Draws a layout and configures the nodes for it. Half of the clusters forward. Beside private brokers, the
    /// public ones are among the first `founders` nodes.
    pub(super) fn draw(nodes: &mut [NodeConfig], founders: usize, loses_disk: Option<usize>, rng: &mut Rng) -> Self {
        let (name, has_private, is_shared, is_forced) = match rng.below(8) {
            0 => (Some("private brokers"), true, false, false),
            1 => (Some("private brokers"), true, true, false),
            2 => (Some("shared addresses"), false, true, false),
            3 => (Some("forced gateways"), rng.coin(), false, true),
            _ => (None, false, false, false),
        };
        let count = if has_private { founders } else { nodes.len() };
        let public_count = if has_private { count.min(rng.within(1..=2) as usize) } else { count };
        let mut first = rng.below(count as u64) as usize;
        // The operator who replaces a lost disk is a client too, and needs a public broker.
        first += usize::from(public_count == 1 && loses_disk == Some(first));
        let public: Vec<usize> = (0..public_count).map(|step| (first + step) % count).collect();
        let mut private_addresses = Vec::new();
        for (index, node) in nodes.iter_mut().enumerate() {
            node.limits.routing.force_gateway = is_forced;
            let Some(peers) = &mut node.peers else { continue };
            peers.exposure.is_private = !public.contains(&index);
            if peers.exposure.is_private {
                private_addresses.push(format!("n{}:74", node.node));
            } else if is_shared {
                peers.listeners = [(String::new(), vec![SHARED_ADDRESS.to_owned()])].into();
            }
        }
        Self { name, public, is_shared, private_addresses }
    }

    /// The addresses that an application is configured with.
    pub(super) fn public_addresses(&self) -> Vec<String> {
        match self.is_shared {
            true => vec![SHARED_ADDRESS.to_owned()],
            false => self.public.iter().map(|node| format!("n{}:7400", node + 1)).collect(),
        }
    }

    pub(super) fn is_public(&self, node: usize) -> bool {
        self.public.contains(&node)
    }

    /// Whether this is one of the few nodes that clients can reach.
    pub(super) fn is_indispensable(&self, node: usize) -> bool {
        !self.private_addresses.is_empty() && self.is_public(node)
    }

    /// The node that a client reaches when it dials `node`: that one if it is public, else one behind the load
    /// balancer.
    pub(super) fn reached(&self, node: usize, rng: &mut Rng) -> usize {
        if self.is_public(node) { node } else { *rng.pick(&self.public) }
    }
}
