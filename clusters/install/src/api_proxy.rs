//! Chooses the proxy for an API server as kubectl does: <https://pkg.go.dev/golang.org/x/net/http/httpproxy>.
//!
//! `kube` cannot choose, because it compares `NO_PROXY` with the proxy instead of the server.

use std::net::IpAddr;

use http::Uri;
use http::uri::InvalidUri;
use hyper_util::client::proxy::matcher::Matcher;

/// Where a proxy can be named. Empty means not set.
#[derive(Debug)]
pub(crate) struct ProxySettings {
    /// `proxy-url` of the kubeconfig. It has no exceptions.
    pub(crate) proxy_url: String,
    /// The variable `HTTPS_PROXY`.
    pub(crate) https_proxy: String,
    /// The variable `NO_PROXY`.
    pub(crate) no_proxy: String,
}

impl ProxySettings {
    /// The proxy for `server`, or none for a direct connection.
    pub(crate) fn choose(&self, server: &Uri) -> Result<Option<Uri>, InvalidUri> {
        let proxy = match self.proxy_url.as_str() {
            "" if self.https_proxy.is_empty() || self.is_exempt(server) => return Ok(None),
            "" => &self.https_proxy,
            named => named,
        };
        let url = match proxy.split_once("://") {
            None => format!("http://{proxy}"),
            // The proxy resolves the name with both schemes.
            Some(("socks5h", address)) => format!("socks5://{address}"),
            Some(_) => proxy.to_owned(),
        };
        url.parse().map(Some)
    }

    fn is_exempt(&self, server: &Uri) -> bool {
        let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
        if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            return true;
        }
        // The matcher knows neither ports nor `*.`, and its `*` does not cover addresses.
        let port = format!(":{}", server.port_u16().unwrap_or(443));
        let entries = self.no_proxy.split(',').map(|entry| match entry.trim() {
            "*" => host,
            entry => (entry.strip_suffix(&port).unwrap_or(entry)).trim_matches(['*', '[', ']']),
        });
        let exceptions = entries.collect::<Vec<_>>().join(",");
        let matcher = Matcher::builder().https("any-proxy").no(exceptions);
        matcher.build_lossy().intercept(server).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(proxy_url: &str, no_proxy: &str, server: &str) -> Option<String> {
        let settings = ProxySettings {
            proxy_url: proxy_url.into(),
            https_proxy: "proxy.corp:3128".into(),
            no_proxy: no_proxy.into(),
        };
        let proxy = settings.choose(&server.parse().unwrap()).unwrap();
        proxy.map(|proxy| proxy.to_string())
    }

    #[test]
    fn no_proxy_and_loopback_exempt_a_server() {
        for (no_proxy, server, is_direct) in [
            ("", "https://api.example", false),
            ("", "https://127.0.0.1:6443", true),
            ("", "https://[::1]:6443", true),
            ("", "https://localhost:6443", true),
            ("", "http://api.example", true),
            (".corp", "https://api.example", false),
            ("a, example", "https://api.example:6443", true),
            ("*.example", "https://api.example", true),
            ("ample", "https://api.example", false),
            ("api.example:443", "https://api.example", true),
            ("api.example:443", "https://api.example:6443", false),
            ("[2001:db8::1]:6443", "https://[2001:db8::1]:6443", true),
            ("192.0.2.0/24", "https://192.0.2.7", true),
            ("*", "https://192.0.2.7", true),
        ] {
            let expected = (!is_direct).then_some("http://proxy.corp:3128/");
            assert_eq!(
                chosen("", no_proxy, server).as_deref(),
                expected,
                "{no_proxy} {server}"
            );
        }
    }

    #[test]
    fn the_proxy_of_the_kubeconfig_has_no_exceptions() {
        let proxy = chosen("socks5h://localhost:1080", "*", "https://127.0.0.1:6443");
        assert_eq!(proxy.as_deref(), Some("socks5://localhost:1080/"));
    }
}
