//! Memory accounting that cannot leak: bytes are charged for as long as a guard lives.

use std::cell::Cell;
use std::rc::Rc;

/// The sum of its charges.
#[derive(Default)]
pub(crate) struct Gauge(Rc<Cell<usize>>);

impl Gauge {
    pub(crate) fn bytes(&self) -> usize {
        self.0.get()
    }

    pub(crate) fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { total: self.0.clone(), bytes: 0 };
        charge.add(bytes);
        charge
    }
}

pub(crate) struct Charge {
    total: Rc<Cell<usize>>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.total.set(self.total.get() + bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.set(self.total.get() - self.bytes);
    }
}
