"""An Envoy with a static configuration."""

import json
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

from . import world
from .case import Json

ADMIN_PORT = 15000

# It makes Envoy choose the route of a request again.
REROUTING = {
    "name": "rerouting",
    "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
        "default_source_code": {"inline_string": "function envoy_on_request(request) request:clearRouteCache() end"},
    },
}


class Unusable(Exception):
    """Envoy refuses the configuration that Istio has generated."""


class Envoy:
    def __init__(self, program: Path, folder: Path, address: str, configuration: Json) -> None:
        """Returns when it listens. Its admin port is at `address`."""
        self.address = address
        text = json.dumps({**configuration, "admin": {"address": socket_address(address, ADMIN_PORT)}})
        self.accepts_tls = "transport_socket" in text
        (folder / "envoy.json").write_text(text)

        command = [str(program), "-c", "envoy.json", "--concurrency", "1", "--disable-hot-restart", "-l", "critical"]
        with (folder / "envoy.log").open("w") as log:
            self.process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)

        try:
            world.wait_until("Envoy is ready", lambda: self.has_ended() or self.is_ready())
        except BaseException:
            self.stop()
            raise

        if self.has_ended():
            raise Unusable(" ".join((folder / "envoy.log").read_text().split())[-300:])

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def is_ready(self) -> bool:
        """A test connection to a listener would take the turn of an endpoint."""
        try:
            self.settle()
        except urllib.error.URLError, ConnectionError:
            return False
        return True

    def settle(self) -> None:
        """Envoy ejects endpoints in its main thread, which also serves the admin port."""
        urllib.request.urlopen(f"http://{self.address}:{ADMIN_PORT}/ready", timeout=world.DEADLINE_SECONDS).close()

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()


def socket_address(address: str, port: int) -> Json:
    return {"socket_address": {"address": address, "port_value": port}}


def listeners(configuration: Json) -> list[Json]:
    return list(configuration["static_resources"].get("listeners", []))


def connection_managers(configuration: Json) -> list[Json]:
    chains = [chain for listener in listeners(configuration) for chain in listener["filter_chains"]]
    filters = [one["typed_config"] for chain in chains for one in chain.get("filters", [])]
    return [one for one in filters if "http_filters" in one]


def reroute_after_policies(configuration: Json) -> None:
    """The filter for faults is the first one after those of tokens and access rules that depends on the route."""
    for filters in (manager["http_filters"] for manager in connection_managers(configuration)):
        filters.insert([one["name"] for one in filters].index("envoy.filters.http.fault"), REROUTING)


def route_every_request(configuration: Json) -> None:
    """A last route answers 404."""
    for hosts in (manager["route_config"]["virtual_hosts"] for manager in connection_managers(configuration)):
        if not any("*" in host["domains"] for host in hosts):
            hosts.append({"name": "others", "domains": ["*"]})
        for host in hosts:
            host.setdefault("routes", []).append({"match": {"prefix": "/"}, "direct_response": {"status": 404}})
