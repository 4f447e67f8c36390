//! Measures how long changes take to arrive. Each change is a new endpoint with a unique address. The endpoint stays,
//! so that a late watcher still finds it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tombolo_wire::v1;
use tombolo_wire::v1::slice_change::Change;

/// First addresses of the initial endpoints and of the changes.
const UNCHANGED: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);
const CHANGED: Ipv4Addr = Ipv4Addr::new(11, 0, 0, 0);

/// Address of the `n`-th initial endpoint.
pub(super) fn unchanged(n: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(UNCHANGED.to_bits() + n)
}

/// The time of each change, and how long it took to arrive.
#[derive(Debug, Default)]
pub(super) struct ChangeTimes(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    made: Vec<Instant>,
    /// The first change of this measurement.
    first: usize,
    /// Latencies of this measurement for all listeners.
    took: Vec<Duration>,
}

impl ChangeTimes {
    /// Starts a measurement. Earlier changes no longer count. Returns their number.
    pub(super) fn begin(&self) -> usize {
        let mut entries = self.0.lock();
        entries.took.clear();
        entries.first = entries.made.len();
        entries.first
    }

    /// Records a change now. Returns the address of its endpoint.
    pub(super) fn make(&self) -> Ipv4Addr {
        let mut entries = self.0.lock();
        entries.made.push(Instant::now());
        Ipv4Addr::from_bits(CHANGED.to_bits() + entries.made.len() as u32 - 1)
    }

    /// Total number of changes.
    pub(super) fn made(&self) -> usize {
        self.0.lock().made.len()
    }

    /// Number of arrivals in this measurement, for all listeners.
    pub(super) fn arrived(&self) -> usize {
        self.0.lock().took.len()
    }

    /// The latency of each arrival.
    pub(super) fn took(&self) -> Vec<Duration> {
        self.0.lock().took.clone()
    }
}

/// A listener, which has a change once its batch is complete.
#[derive(Debug, Default)]
pub(super) struct Listener {
    known: BTreeSet<u32>,
    heard: Vec<u32>,
}

impl Listener {
    /// Handles a received export.
    pub(super) fn on_export(&mut self, export: &v1::Export) {
        for slice in &export.slices {
            self.on_endpoints(&slice.endpoints);
        }
    }

    /// Handles the received changes of an export.
    pub(super) fn on_changes(&mut self, changes: &v1::EndpointChanges) {
        for slice in &changes.slices {
            match &slice.change {
                Some(Change::Whole(slice)) => self.on_endpoints(&slice.endpoints),
                Some(Change::Endpoints(endpoints)) => self.on_endpoints(&endpoints.changed),
                Some(Change::Removed(_)) | None => {}
            }
        }
    }

    fn on_endpoints(&mut self, endpoints: &[v1::Endpoint]) {
        for endpoint in endpoints {
            if let Some(change) = change_of(&endpoint.address)
                && self.known.insert(change)
            {
                self.heard.push(change);
            }
        }
    }

    /// Handles the end of a batch.
    pub(super) fn on_batch_end(&mut self, change_times: &ChangeTimes) {
        let mut entries = change_times.0.lock();
        let first = entries.first;
        for change in self.heard.drain(..).filter(|change| *change as usize >= first) {
            let took = entries.made[change as usize].elapsed();
            entries.took.push(took);
        }
    }
}

fn change_of(address: &[u8]) -> Option<u32> {
    let address = Ipv4Addr::from(<[u8; 4]>::try_from(address).ok()?);
    address.to_bits().checked_sub(CHANGED.to_bits())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export(addresses: &[Ipv4Addr]) -> v1::Export {
        let endpoint = |address: &Ipv4Addr| v1::Endpoint {
            address: address.octets().to_vec().into(),
            ..Default::default()
        };
        let slice = v1::EndpointSlice {
            endpoints: addresses.iter().map(endpoint).collect(),
            ..Default::default()
        };
        v1::Export {
            slices: vec![slice],
            ..Default::default()
        }
    }

    #[test]
    fn a_change_counts_once_for_each_listener_at_the_end_of_its_batch() {
        let change_times = ChangeTimes::default();
        let first = change_times.make();
        let second = change_times.make();
        let mut listener = Listener::default();
        listener.on_export(&export(&[unchanged(7), first]));
        assert_eq!(change_times.arrived(), 0);
        listener.on_batch_end(&change_times);
        listener.on_export(&export(&[first, second]));
        listener.on_batch_end(&change_times);
        listener.on_batch_end(&change_times);
        assert_eq!((change_times.made(), change_times.took().len()), (2, 2));

        // A listener that reconnects receives old changes again.
        change_times.begin();
        let mut again = Listener::default();
        again.on_export(&export(&[first, change_times.make()]));
        again.on_batch_end(&change_times);
        assert_eq!(change_times.arrived(), 1);
    }
}
