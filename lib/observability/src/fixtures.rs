//! Calls for tests.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tombolo_clusterset::mesh::edges::Security;
use tombolo_traffic::{Kind, ObjectName};

use crate::Observer;
use crate::call::{Details, Direction, Labels, Measurements};
use crate::workload::Workload;

pub(crate) const MEASURED: Measurements = Measurements {
    took: Duration::from_micros(2_500),
    request_bytes: 10,
    response_bytes: 2_000,
    is_other_zone: false,
};

/// The sidecar of `shop/web` in `east`.
pub(crate) fn observer() -> Arc<Observer> {
    let workload = Workload::of_header(b"web/store/v1/front").unwrap();
    let observer = Observer::of_sidecar("east".parse().unwrap(), "shop".parse().unwrap(), workload);
    observer.set_trust_domain("demo");
    observer
}

/// Its call to the canary of `shop/cart` in `west`.
pub(crate) fn outbound() -> Labels {
    let object = ObjectName {
        kind: Kind::HttpRoute,
        namespace: "shop".parse().unwrap(),
        name: "canary".into(),
    };
    Labels {
        service: Some("shop/cart".parse().unwrap()),
        peer: "cart-v2/cart/v2/cart".into(),
        cluster: Some("west".parse().unwrap()),
        security: Security::Mtls,
        rule: Some((object, "rules[0]".into())),
        subset: Some("v2".into()),
        status: 200,
        ..Labels::default()
    }
}

/// A call to it by `pay/api` in `west`.
pub(crate) fn inbound() -> Labels {
    Labels {
        direction: Direction::Inbound,
        service: Some("shop/web".parse().unwrap()),
        caller: Some("spiffe://demo/cluster/west/ns/pay/sa/api".into()),
        cluster: Some("west".parse().unwrap()),
        security: Security::Mtls,
        status: 503,
        ..Labels::default()
    }
}

pub(crate) fn details(target: &'static str) -> Details {
    Details {
        gateway: None,
        by_address: None,
        began: UNIX_EPOCH + Duration::from_millis(1_700_000_000_250),
        client: "10.0.0.1:4000".parse().unwrap(),
        port: 8080,
        head: ["GET".into(), "cart:8080".into(), target.into()],
        is_secure: false,
        endpoint: Some("10.1.0.7:80".parse().unwrap()),
        tries: 2,
        failed_tries: vec!["10.1.0.6:80: the backend answered 503".to_owned()],
        access_rule: Box::default(),
        reason: String::new(),
    }
}
