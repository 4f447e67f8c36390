//! All protobuf messages whose conversion can fail. The first byte selects the message.
//!
//! A converted value is converted back to the same value. An error message has a limited length, because it is logged and
//! sent back.

use std::fmt::Debug;

use prost::Message;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_clusterset::model::snapshot::{ImportedCluster, LocalExport};
use tombolo_clusterset::{
    ClusterView, Drill, Endpoint, EndpointSlice, Export, ExportRecord, Import, Locality, ServiceKey,
    ServicePort, ServiceSpec,
};
use tombolo_wire::convert::{InvalidField, LinkReport, apply_listeners_update, listeners_update};
use tombolo_wire::v1;

use super::REASON_MAX;
use crate::Target;

/// Values are larger than their encoding: an empty endpoint has 2 bytes in a message and several hundred in memory.
pub const TARGET: Target = Target {
    name: "wire_messages",
    run,
    input_max: 16 * 1024,
    memory_max: 16 << 20,
};

fn run(input: &[u8]) {
    let Some((which, body)) = input.split_first() else {
        return;
    };
    match which % 14 {
        0 => check_round_trip::<v1::ServiceKey, ServiceKey>(body),
        1 => check_round_trip::<v1::Locality, Locality>(body),
        2 => check_round_trip::<v1::Endpoint, Endpoint>(body),
        3 => check_round_trip::<v1::EndpointSlice, EndpointSlice>(body),
        4 => check_round_trip::<v1::ServicePort, ServicePort>(body),
        5 => check_round_trip::<v1::ServiceSpec, ServiceSpec>(body),
        6 => check_round_trip::<v1::Export, Export>(body),
        7 => check_round_trip::<v1::ExportRecord, ExportRecord>(body),
        8 => check_round_trip::<v1::ClusterView, ClusterView>(body),
        9 => check_round_trip::<v1::Import, Import>(body),
        10 => check_round_trip::<v1::LocalExport, LocalExport>(body),
        11 => check_round_trip::<v1::Drill, Drill>(body),
        12 => listeners(body),
        _ => {
            check_round_trip::<v1::Link, LinkReport>(body);
            if let Ok(message) = v1::ImportedCluster::decode(body) {
                check_length(ImportedCluster::try_from(&message));
            }
        }
    }
}

fn check_round_trip<M, V>(body: &[u8])
where
    M: Message + Default,
    V: for<'m> TryFrom<&'m M, Error = InvalidField> + Debug + PartialEq,
    for<'v> M: From<&'v V>,
{
    let Ok(message) = M::decode(body) else { return };
    if let Some(value) = check_length(V::try_from(&message)) {
        let back = V::try_from(&M::from(&value)).expect("the converted message is valid");
        assert_eq!(back, value);
    }
}

/// The bound listeners of a gateway. Applying the update and encoding the result gives the same listeners.
fn listeners(body: &[u8]) {
    let Ok(update) = v1::ListenersUpdate::decode(body) else {
        return;
    };
    let mut places = BoundPlaces::new();
    apply_listeners_update(&mut places, &update, |invalid| {
        let _none = check_length::<()>(Err(invalid));
    });
    let mut again = BoundPlaces::new();
    apply_listeners_update(&mut again, &listeners_update(None, &places), |invalid| {
        panic!("{invalid}")
    });
    assert_eq!(again, places);
}

fn check_length<V>(converted: Result<V, InvalidField>) -> Option<V> {
    converted
        .inspect_err(|invalid| {
            let length = invalid.to_string().len();
            assert!(length <= REASON_MAX, "the message has {length} bytes");
        })
        .ok()
}
