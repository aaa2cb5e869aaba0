//! Runs the simulator on fixed seeds.

mod clusters;
mod single_node;
