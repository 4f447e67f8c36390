"""Istio's generator, and the Envoy that runs what it has generated."""

import copy
import json
import re
import ssl
import subprocess
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path

from . import client, world
from .case import EDGE, SERVER, Json, Object, Outcome, Request, address_of, documents, has_state

# The serving Envoy listens here, because Tombolo's sidecar has the address of the pod.
INBOUND = "127.12.0.1"
ADMIN = ("127.12.0.1", 15000)
CALLER = "127.11.3.1"


@dataclass(frozen=True)
class Question:
    side: str
    objects: list[Object]
    # Whether the mesh retries the requests of rules without `retries`.
    retries: bool = True


@dataclass
class Answer:
    # One for each endpoint that Envoy has chosen.
    outcomes: list[Outcome]
    # Whether a VirtualService routes the port.
    is_routed: bool = False
    # Its rule and the condition that have matched.
    rule: Json = field(default_factory=dict)
    condition: Json = field(default_factory=dict)
    # Envoy's word for the origin of the response.
    details: str = ""


class Unusable(Exception):
    """Envoy refuses the configuration that Istio has generated."""


class Istio:
    def __init__(self, generator: Path, envoy: Path, folder: Path) -> None:
        self.program, self.folder = envoy, folder
        self.generator = subprocess.Popen([generator], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.envoy: subprocess.Popen[bytes] | None = None
        self.loaded: Question | None = None
        self.listening: set[tuple[str, int]] = set()
        self.accepts_mtls = False
        self.callers = {namespace: self.issue(namespace) for namespace in world.ACCOUNTS}
        (folder / "trusted.pem").write_text("".join((folder / f"{name}.pem").read_text() for name in self.callers))

    def __enter__(self) -> "Istio":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_envoy()
        self.generator.communicate(timeout=world.DEADLINE_SECONDS)

    def issue(self, namespace: str) -> ssl.SSLContext:
        """Creates the certificate of a workload, and returns the TLS settings of its sidecar."""
        certificate, key = self.folder / f"{namespace}.pem", self.folder / f"{namespace}.key"
        name = f"subjectAltName=URI:spiffe://cluster.local/ns/{namespace}/sa/{world.ACCOUNTS[namespace]}"
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        command += ["-subj", f"/O={namespace}", "-addext", name, "-out", str(certificate), "-keyout", str(key)]
        subprocess.run(command, check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(certificate, key)
        context.set_alpn_protocols(["istio-http/1.1", "istio", "http/1.1"])
        return context

    def generate(self, objects: list[Object], sidecar: Json | None = None) -> Json:
        assert self.generator.stdin and self.generator.stdout
        print(json.dumps({"objects": documents(objects), "sidecar": sidecar}), file=self.generator.stdin, flush=True)
        return dict(json.loads(self.generator.stdout.readline()))

    def refusals(self, objects: list[Object]) -> list[str]:
        """For each object, why Istio refuses it, or nothing."""
        refused = self.generate(objects)["refused"]
        return [" ".join(refused.get(str(at), "").split()) for at in range(len(objects))]

    def stop_envoy(self) -> None:
        if self.envoy:
            self.envoy.kill()
            self.envoy.wait()
        self.envoy = self.loaded = None

    def load(self, question: Question, requests: list[Request]) -> None:
        """Starts a new Envoy with listeners for `requests`."""
        self.stop_envoy()
        self.listening = {address(question, request) for request in requests}
        serves, is_gateway = question.side == SERVER, question.side == EDGE
        namespace = world.VAULT.namespace if serves else question.side
        sidecar = {
            "services": world.services(),
            "slices": world.slices(0),
            "namespace": namespace,
            "labels": world.EDGE_LABELS if is_gateway else {"app": world.ACCOUNTS[namespace], "version": world.VERSION},
            "isGateway": is_gateway,
            "pod": world.VAULT_SIDECAR if serves else CALLER,
            "listen": [f"{host}:{port}" for host, port in self.listening],
            "application": world.VAULT_APPLICATION if serves else "",
            "certificate": f"{namespace}.pem",
            "key": f"{namespace}.key",
            "trusted": "trusted.pem",
            "retries": question.retries,
        }
        generated = self.generate(with_names(question.objects), sidecar)
        if generated["refused"]:
            raise ValueError(f"Istio refuses a part of {question}: {generated['refused']}")
        admin = {"address": {"socket_address": {"address": ADMIN[0], "port_value": ADMIN[1]}}}
        configuration = json.dumps({**generated["envoy"], "admin": admin})
        self.accepts_mtls = "transport_socket" in configuration
        self.start_envoy(configuration)
        self.loaded = question

    def start_envoy(self, configuration: str) -> None:
        (self.folder / "envoy.json").write_text(configuration)
        command = [
            str(self.program),
            "-c",
            "envoy.json",
            "--concurrency",
            "1",
            "--disable-hot-restart",
            "-l",
            "critical",
        ]
        with (self.folder / "envoy.log").open("w") as log:
            self.envoy = envoy = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        addresses = [*self.listening, ADMIN]
        world.wait_until(
            "Envoy listens", lambda: envoy.poll() is not None or all(client.is_listening(*one) for one in addresses)
        )
        if envoy.poll() is not None:
            raise Unusable(" ".join((self.folder / "envoy.log").read_text().split())[-300:])

    def ask(self, question: Question, request: Request) -> Answer:
        if question != self.loaded or address(question, request) not in self.listening:
            self.load(question, [request])
        caller = request.get("caller") if self.accepts_mtls else None
        way = client.Way(
            address(question, request)[0],
            self.callers[caller] if caller else None,
            settle,
            lambda headers: "mirror" in matched(question, headers)[0],
            address(question, request)[1],
        )
        observed = [client.observe(way, request) for _ in range(client.repetitions(request))]
        if has_state(request):
            self.stop_envoy()
        headers = observed[0][1]
        is_routed = headers.get("x-istio-route") != "default"
        outcomes = [outcome for outcome, _ in observed]
        return Answer(outcomes, is_routed, *matched(question, headers), headers.get("x-istio-details", ""))


def address(question: Question, request: Request) -> tuple[str, int]:
    if question.side == EDGE:
        return INBOUND, world.EDGE_PORT
    name, port = address_of(request)
    return INBOUND if question.side == SERVER else world.service_named(name).cluster_ip, port


def settle() -> None:
    """Envoy ejects endpoints in its main thread, which also serves the admin port."""
    urllib.request.urlopen(f"http://{ADMIN[0]}:{ADMIN[1]}/ready", timeout=world.DEADLINE_SECONDS).close()


def with_names(objects: list[Object]) -> list[Object]:
    """Names rules and conditions by their positions. Istio makes the name of a route from them."""
    named = copy.deepcopy(objects)
    for at, one in enumerate(named):
        for position, rule in enumerate(one["spec"].get("http", [])):
            rule["name"] = f"{at}/{position}"
            for number, condition in enumerate(rule.get("match", [])):
                condition["name"] = str(number)
    return named


def matched(question: Question, headers: dict[str, str]) -> tuple[Json, Json]:
    """The rule and the condition of the route that a response names."""
    found = re.fullmatch(r"(\d+)/(\d+)(?:\.(\d+))?", headers.get("x-istio-route", ""))
    if not found:
        return {}, {}
    rule = question.objects[int(found[1])]["spec"]["http"][int(found[2])]
    return rule, rule["match"][int(found[3])] if found[3] else {}
