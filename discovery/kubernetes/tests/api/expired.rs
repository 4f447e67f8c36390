//! A cluster that was away until its certificate ended.

use std::time::{Duration, SystemTime};

use serde_json::json;
use tombolo_bed::Options;
use tombolo_trust::bundle::certs_to_pem;
use tombolo_trust::issue::{Root, Serial};

use super::Stage;
use super::member::SYSTEM;

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn agent_with_an_expired_certificate_says_how_to_join_again() {
    let mut stage = Stage::set(Options::default());
    let Stage { east, replica, .. } = &mut stage;
    replica.kill_agent();
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let expired = Root::create("old", Serial::from_random([1; 16]), long_ago).unwrap();
    let patch = json!({"stringData": {"cert.pem": certs_to_pem([expired.cert()])}});
    east.edit("v1", "Secret", SYSTEM, "tombolo-identity", &patch);

    replica.launch_agent();
    let commands = "tombolo evict east --yes; tombolo leave --context CONTEXT --evicted --yes && \
                    TOMBOLO_TOKEN=$(tombolo token create --cluster east) tombolo join --context CONTEXT --image ";
    east.until("the commands", &true, |_| replica.readiness().contains(commands));
}
