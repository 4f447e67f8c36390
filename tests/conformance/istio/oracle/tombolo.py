"""A local cluster of Tombolo with two sidecars and an edge."""

import json
import re
import subprocess
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from . import authorizers, certificates, client, world
from .backends import NOTES
from .case import EDGE, SERVER, Case, Json, Object, Outcome, Request, address_of, documents, has_state

ADMINS = {"staff": "127.11.0.3:7442", "library": "127.11.0.4:7442"}
# The first address of its range.
EDGE_ADDRESS = "127.11.48.1"
EDGE_ADMIN = "127.11.0.9:7462"

CONFIGURATION = f"""
cluster = "east"
agent = {{ manifests = "manifests", vip_range = "127.11.64.0/20", admin = "127.11.0.1:7412" }}
gateway = {{ listen = "127.11.0.2:7443", admin = "127.11.0.2:7422" }}
dns = {{ listen = "127.11.0.10:5353", admin = "127.11.0.10:7432" }}
edge = {{ range = "127.11.48.0/24", admin = "{EDGE_ADMIN}", trusted_proxies = {[f"{one}/32" for one in world.PROXIES]} }}

[[sidecar]]
namespace = "staff"
service_account = "{world.ACCOUNTS["staff"]}"
labels = {{ app = "{world.ACCOUNTS["staff"]}", version = "{world.VERSION}" }}
range = "127.11.80.0/20"
admin = "{ADMINS["staff"]}"

[[sidecar]]
namespace = "library"
service_account = "{world.ACCOUNTS["library"]}"
labels = {{ app = "{world.ACCOUNTS["library"]}", version = "{world.VERSION}" }}
range = "127.11.96.0/20"
admin = "{ADMINS["library"]}"
inbound = [
    {{ listen = "{world.VAULT_SIDECAR}:80", target = "{world.VAULT_APPLICATION}:80" }},
    {{ listen = "{world.VAULT_SIDECAR}:8080", target = "{world.VAULT_APPLICATION}:8080" }},
]
"""

# Sidecars allow ten retries a second.
SECONDS_PER_RETRY = 0.1


@dataclass
class Findings:
    """What `tombolo check` says about the fields of an object."""

    problems: list[str]
    warnings: list[str]


class Tombolo:
    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary, self.folder = binary, folder
        self.manifests = folder / "clusters/east/manifests"
        self.loads = self.generation = 0
        # Where the sidecar of a namespace listens for a service.
        self.listeners: dict[tuple[str, str], str] = {}

    def __enter__(self) -> Tombolo:
        self.manifests.mkdir(parents=True)
        (self.manifests.parent / "cluster.toml").write_text(CONFIGURATION)
        started = self.run("up", "--detach", "--brokers", "1", "--clusters", "clusters")
        if started.returncode:
            raise RuntimeError(f"tombolo up: {started.stderr}")
        return self

    def __exit__(self, *_: object) -> None:
        self.run("down").check_returncode()

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.binary), *arguments]
        return subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=120, check=False)

    def write(self, path: Path, manifests: list[Json]) -> None:
        """Replaces a file in one step, so that the agent never reads a part of it."""
        unfinished = self.folder / "unfinished"
        unfinished.write_text("\n---\n".join(map(json.dumps, manifests)))
        unfinished.replace(path)

    def check(self, objects: list[Object]) -> list[Findings]:
        self.write(self.folder / "check.yaml", documents(objects))
        found = [Findings([], []) for _ in objects]
        for finding in json.loads(self.run("check", "-f", "check.yaml", "-o", "json").stdout)["findings"]:
            if named := re.search(r"object-(\d+)\W+(spec.*)", finding["message"]):
                own = found[int(named[1])]
                (own.problems if finding["severity"] == "problem" else own.warnings).append(named[2])
        return found

    def load(self, case: Case) -> None:
        """Returns when both sidecars have the objects of `case`."""
        self.loads += 1
        self.generation += any(map(has_state, case["requests"]))
        mark = {"headers": {"response": {"set": {"x-load": str(self.loads)}}}}
        probed = {"host": world.STOCK.host, "port": {"number": 8081}}
        rule = {"route": [{"destination": probed}], **mark}
        # In the caller's namespace, it comes before all routes of the case.
        spec = {"hosts": [world.MARKER.host], "http": [rule]}
        markers: list[Object] = [{"kind": "VirtualService", "namespace": own, "spec": spec} for own in ADMINS]
        markers += self.markers_of_edge() if case["side"] == EDGE else []
        policies = documents([*case["objects"], *markers]) + authorizers.access_policies(case["objects"])
        policies += certificates.secrets() if case["side"] == EDGE else []
        self.write(
            self.manifests / "all.yaml", [*world.services(), *exports(), *world.slices(self.generation), *policies]
        )
        for namespace in ADMINS:
            world.wait_until(f"the sidecar of {namespace} has the case", lambda: self.has_loaded(namespace))
        if case["side"] == EDGE:
            world.wait_until("the edge has the case", self.has_edge_loaded)

    def markers_of_edge(self) -> list[Object]:
        """The edge reads routes from the manifests, and gets subsets from the agent. This route needs both."""
        subset = f"load-{self.loads}"
        server = {"port": {"number": 9090, "name": subset, "protocol": "HTTP"}, "hosts": ["*"]}
        rule = {"route": [{"destination": {"host": world.MARKER.host, "subset": subset}}]}
        specs: dict[str, Json] = {
            "Gateway": {"selector": world.EDGE_LABELS, "servers": [server]},
            "VirtualService": {"hosts": ["*"], "gateways": ["marker"], "http": [rule]},
            "DestinationRule": {"host": world.MARKER.host, "subsets": [{"name": subset}]},
        }
        return [{"kind": kind, "namespace": "oracle", "name": "marker", "spec": spec} for kind, spec in specs.items()]

    def has_edge_loaded(self) -> bool:
        """The edge lists a listener when it has opened all ports. The policies of a case may refuse the marker."""
        with urllib.request.urlopen(f"http://{EDGE_ADMIN}/gateways", timeout=world.DEADLINE_SECONDS) as gateways:
            if f'"load-{self.loads}"' not in gateways.read().decode():
                return False

        response = client.send(client.Way(EDGE_ADDRESS), {"to": "marker:9090"}, next(client.IDS))
        return response.status in (200, 401, 403)

    def has_loaded(self, namespace: str) -> bool:
        if any((namespace, service.name) not in self.listeners for service in world.SERVICES):
            with urllib.request.urlopen(f"http://{ADMINS[namespace]}/state", timeout=world.DEADLINE_SECONDS) as state:
                for listener in json.load(state)["listeners"]:
                    self.listeners[namespace, listener["service"].split("/")[1]] = listener["address"].split(":")[0]
            return False
        identifier = next(client.IDS)
        response = client.send(
            client.Way(self.listeners[namespace, world.MARKER.name]), {"to": "marker:9090"}, identifier
        )
        current = {world.STOCK.endpoint(version, self.generation) for version in world.STOCK.versions}
        reached = {visit.address for visit in NOTES.pop(identifier).visits} if identifier in NOTES else set()
        return ("x-load", str(self.loads)) in response.headers and bool(reached & current)

    def observe(self, side: str, request: Request, is_mirrored: bool) -> list[Outcome]:
        caller = request.get("caller") if side == SERVER else side
        if side == EDGE:
            address = EDGE_ADDRESS
        else:
            address = self.listeners[caller, address_of(request)[0]] if caller else world.VAULT_SIDECAR
        way = client.Way(address, is_mirrored=lambda _: is_mirrored, is_edge=side == EDGE)
        outcomes = [client.observe(way, request)[0] for _ in range(client.repetitions(request))]
        time.sleep(SECONDS_PER_RETRY * sum(int(outcome.get("tries", 1)) - 1 for outcome in outcomes))
        return outcomes


def exports() -> list[Json]:
    def spec(service: world.Service) -> Json:
        return {"exportedAnnotations": {"tombolo.io/mtls": "required"}} if service is world.VAULT else {}

    api = "multicluster.x-k8s.io/v1beta1"
    return [world.manifest(api, "ServiceExport", service, spec=spec(service)) for service in world.SERVICES]
