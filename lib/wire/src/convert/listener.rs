//! Conversions of the gateway's listeners.

use tombolo_clusterset::model::places::{BoundPlaces, ListenAddress, ListenerState, Target};

use super::import::{endpoint_fields, optional_endpoint};
use super::member::socket_address;
use super::{InvalidField, known_value, port, service_key};
use crate::v1;

impl TryFrom<&v1::Listener> for (ListenAddress, ListenerState) {
    type Error = InvalidField;
    fn try_from(listener: &v1::Listener) -> Result<Self, InvalidField> {
        let target = Target {
            service: service_key("service", listener.service.as_ref())?,
            port: port("port", listener.port)?,
            endpoint: optional_endpoint("endpoint", &listener.cluster, &listener.endpoint)?,
            // The agent has assigned the pod, and needs only the key.
            pod: None,
        };
        let bound = ListenerState {
            target,
            serves: listener.serves,
        };
        Ok((place(&listener.address, listener.protocol)?, bound))
    }
}

impl TryFrom<&v1::ListenerPlace> for ListenAddress {
    type Error = InvalidField;
    fn try_from(place: &v1::ListenerPlace) -> Result<Self, InvalidField> {
        self::place(&place.address, place.protocol)
    }
}

fn place(address: &str, protocol: i32) -> Result<ListenAddress, InvalidField> {
    Ok(ListenAddress {
        address: socket_address("address", address)?,
        protocol: known_value::<v1::Protocol, _>("protocol", protocol)?,
    })
}

fn listener_message(place: &ListenAddress, bound: &ListenerState) -> v1::Listener {
    let (cluster, endpoint) = endpoint_fields(bound.target.endpoint.as_ref());
    v1::Listener {
        address: place.address.to_string(),
        protocol: v1::Protocol::from(place.protocol).into(),
        service: Some((&bound.target.service).into()),
        port: bound.target.port.into(),
        cluster,
        endpoint,
        serves: bound.serves,
    }
}

/// The message that updates a client from `before` to `now`. If `before` is None, it has the complete table.
#[must_use]
pub fn listeners_update(before: Option<&BoundPlaces>, now: &BoundPlaces) -> v1::ListenersUpdate {
    let changed = now
        .iter()
        .filter(|(place, bound)| before.is_none_or(|before| before.get(place) != Some(bound)));
    let removed = before
        .into_iter()
        .flat_map(BoundPlaces::keys)
        .filter(|place| !now.contains_key(place));
    v1::ListenersUpdate {
        whole: before.is_none(),
        bound: changed
            .map(|(place, bound)| listener_message(place, bound))
            .collect(),
        unbound: removed
            .map(|place| v1::ListenerPlace {
                address: place.address.to_string(),
                protocol: v1::Protocol::from(place.protocol).into(),
            })
            .collect(),
    }
}

/// Applies `update` to `places`. Invalid entries are ignored and passed to `reject`.
pub fn apply_listeners_update(
    places: &mut BoundPlaces,
    update: &v1::ListenersUpdate,
    mut reject: impl FnMut(InvalidField),
) {
    if update.whole {
        places.clear();
    }
    for place in &update.unbound {
        match ListenAddress::try_from(place) {
            Ok(place) => _ = places.remove(&place),
            Err(invalid) => reject(invalid.within("unbound")),
        }
    }
    for listener in &update.bound {
        match <(ListenAddress, ListenerState)>::try_from(listener) {
            Ok((place, bound)) => _ = places.insert(place, bound),
            Err(invalid) => reject(invalid.within("bound")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::endpoint::Protocol;
    use tombolo_clusterset::{ClusterId, ServiceKey};

    use super::*;

    fn place(text: &str) -> ListenAddress {
        ListenAddress {
            address: text.parse().unwrap(),
            protocol: Protocol::Udp,
        }
    }

    fn bound(service: &str, serves: bool) -> ListenerState {
        ListenerState {
            target: Target {
                service: ServiceKey::parse(service).unwrap(),
                port: 53,
                endpoint: Some((ClusterId::parse("gke").unwrap(), "fd00::7".parse().unwrap())),
                pod: None,
            },
            serves,
        }
    }

    #[test]
    fn updates_change_one_table_into_the_next() {
        let first = BoundPlaces::from([
            (place("[::]:10000"), bound("shop/a", true)),
            (place("[::]:10001"), bound("shop/b", true)),
        ]);
        let second = BoundPlaces::from([
            (place("[::]:10001"), bound("shop/b", false)),
            (place("[::]:10002"), bound("shop/c", true)),
        ]);
        let mut received = BoundPlaces::from([(place("[::]:9"), bound("old/old", true))]);
        let none = |invalid: InvalidField| panic!("{invalid}");
        apply_listeners_update(&mut received, &listeners_update(None, &first), none);
        assert_eq!(received, first);
        let update = listeners_update(Some(&first), &second);
        assert_eq!((update.bound.len(), update.unbound.len()), (2, 1));
        apply_listeners_update(&mut received, &update, none);
        assert_eq!(received, second);
        assert_eq!(
            listeners_update(Some(&second), &second),
            v1::ListenersUpdate::default()
        );
    }

    #[test]
    fn only_invalid_listeners_are_ignored() {
        let mut update = listeners_update(
            None,
            &BoundPlaces::from([(place("[::]:1"), bound("shop/a", true))]),
        );
        update.bound.push(v1::Listener::default());
        let mut received = BoundPlaces::new();
        let mut rejected = Vec::new();
        apply_listeners_update(&mut received, &update, |invalid| rejected.push(invalid.field));
        assert_eq!((received.len(), rejected), (1, vec!["bound.service".to_owned()]));
    }
}
