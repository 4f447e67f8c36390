//! Calls services with `curl`.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use tombolo_test_support::{Clusterset, Running, time_limit, within};

/// Time limit of one request. Test machines can be busy.
pub(crate) const LIMIT: Duration = Duration::from_secs(10);

/// The clusterset IP and port of a service of `shop` in a cluster. Its gateway listens there.
pub(crate) fn imported(clusterset: &Clusterset, cluster: &str, service: &str) -> SocketAddr {
    let name = format!("shop/{service}");
    within(time_limit(LIMIT), &format!("{name} is imported"), || {
        let imports = clusterset.json(&["get", "imports", "--cluster", cluster]);
        let items = imports["items"].as_array().expect("a list");
        let import = items
            .iter()
            .find(|item| item["service"] == *name)
            .ok_or("no import")?;
        let ip = import["ips"][0].as_str().ok_or("no clusterset IP")?;
        let port = import["ports"][0]["port"].as_u64().ok_or("no port")?;
        Ok::<_, &str>(format!("{ip}:{port}").parse().expect("an address"))
    })
    .0
}

/// The listener of the sidecar `shop/client` for a service.
pub(crate) fn listener(clusterset: &Clusterset, cluster: &str, service: &str) -> SocketAddr {
    in_range(imported(clusterset, cluster, service), 80)
}

/// The place of a clusterset IP in the range of a sidecar. `start` is the third octet of that range.
pub(crate) fn in_range(imported: SocketAddr, start: u8) -> SocketAddr {
    const START_OF_CLUSTERSET_IPS: u8 = 64;
    let ip: Ipv4Addr = imported.ip().to_string().parse().expect("an IPv4 address");
    let [a, b, c, d] = ip.octets();
    SocketAddr::from(([a, b, c - START_OF_CLUSTERSET_IPS + start, d], imported.port()))
}

/// The response that curl received.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// 0 without a response.
    pub(crate) status: u16,
    /// Headers and body.
    pub(crate) text: String,
}

impl Response {
    pub(crate) fn body(&self) -> &str {
        self.text.split_once("\r\n\r\n").map_or("", |(_, body)| body)
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(self.body()).unwrap_or_else(|error| panic!("not JSON ({error}): {self:?}"))
    }
}

/// Runs `curl` with an address and a path.
pub(crate) fn curl(address: SocketAddr, path: &str, options: &[&str]) -> Response {
    let output = Command::new("curl")
        .args(["-s", "-i", "--max-time", "20", "-w", "\n%{http_code}"])
        .args(options)
        .arg(format!("http://{address}{path}"))
        .output()
        .expect("curl starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (text, status) = text.rsplit_once('\n').expect("curl prints the status");
    Response {
        status: status.parse().expect("a number"),
        text: text.to_owned(),
    }
}

#[track_caller]
pub(crate) fn assert_answer(response: &Response, status: u16, contained: &str) {
    assert!(
        response.status == status && response.text.contains(contained),
        "expected {status} with '{contained}': {response:?}"
    );
}

/// Waits until a request gets `status`.
pub(crate) fn wait_for(status: u16, address: SocketAddr, path: &str, options: &[&str]) -> Response {
    within(LIMIT, &format!("{path} gets {status}"), || {
        let response = curl(address, path, options);
        if response.status == status {
            Ok(response)
        } else {
            Err(response)
        }
    })
    .0
}

/// Calls each address again and again while `test` runs.
pub(crate) fn with_traffic(calls: &[(SocketAddr, &str)], test: impl FnOnce()) {
    let start = |(address, path): &(SocketAddr, &str)| {
        let mut curl = Command::new("curl");
        let url = format!("http://{address}{path}?[1-6000]");
        Running::start(
            curl.args(["-s", "--rate", "20/s", "--max-time", "5", &url])
                .stdout(Stdio::null()),
        )
    };
    let _callers: Vec<Running> = calls.iter().map(start).collect();
    test();
}
