"""Istio's generator, and the Envoy that runs what it has generated."""

import copy
import json
import re
import ssl
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from . import authorizers, certificates, client, world
from .case import EDGE, SERVER, Case, Json, Object, Outcome, Request, address_of, documents, has_state
from .envoy import Envoy, reroute_after_policies, route_every_request

CALLER = "127.11.3.1"


@dataclass(frozen=True)
class Question:
    """The defaults are those of Istio."""

    side: str
    objects: list[Object]
    # How many proxies are in front of the gateway.
    proxies: int = 0
    # Whether the mesh retries the requests of rules without `retries`.
    retries: bool = True
    # Whether a workload may have several authorizers.
    several_providers: bool = False
    # Whether the gateway chooses the route again after its policies.
    reroutes: bool = False
    # Whether the gateway has a route for every request.
    routes_all: bool = False
    # Whether the Secrets have their revocation lists.
    revokes: bool = True

    @staticmethod
    def of(case: Case) -> Question:
        return Question(case["side"], case["objects"], case.get("proxies", 0))

    def mesh(self) -> Json:
        """The fields of Istio's MeshConfig."""
        topology = {"gatewayTopology": {"numTrustedProxies": self.proxies}}
        settings = {"extensionProviders": authorizers.extension_providers(), "defaultConfig": topology}
        return settings if self.retries else {**settings, "defaultHttpRetryPolicy": {"attempts": 0}}


@dataclass(frozen=True)
class Answer:
    question: Question
    request: Request
    # One for each endpoint that Envoy has chosen.
    outcomes: list[Outcome]
    # Whether a VirtualService routes the port.
    is_routed: bool = False
    # Its rule and the condition that have matched.
    rule: Json = field(default_factory=dict)
    condition: Json = field(default_factory=dict)
    # Envoy's word for the origin of the response.
    details: str = ""

    @property
    def refuses_token(self) -> bool:
        return self.details.startswith("jwt_authn")

    @property
    def is_refusal(self) -> bool:
        """Whether a policy has answered the request."""
        return self.refuses_token or self.details.startswith(("rbac", "ext_authz"))

    def edited(self, edit: Callable[[Outcome], Outcome]) -> Answer:
        return replace(self, outcomes=[edit(outcome) for outcome in self.outcomes])

    def with_fields_of(self, other: Answer, *prefixes: str) -> Answer:
        """Takes the fields whose names begin with one of `prefixes` from another answer."""
        taken = {name: value for name, value in other.outcomes[0].items() if name.startswith(prefixes)}
        return self.edited(lambda own: {name: own[name] for name in own if not name.startswith(prefixes)} | taken)


Ask = Callable[[Question, Request], Answer]


class Istio:
    def __init__(self, generator: Path, envoy: Path, folder: Path) -> None:
        self.program, self.folder = envoy, folder
        self.generator = subprocess.Popen([generator], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        # An Envoy for each question about the current case.
        self.running: list[tuple[Question, Envoy]] = []
        self.requests: list[Request] = []
        self.callers = {namespace: self.issue(namespace) for namespace in world.ACCOUNTS}
        (folder / "trusted.pem").write_text("".join((folder / f"{name}.pem").read_text() for name in self.callers))

    def __enter__(self) -> Istio:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_envoys()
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

    def stop_envoys(self) -> None:
        while self.running:
            self.running.pop()[1].stop()

    def begin(self, case: Case) -> None:
        """Further questions are about the requests of this case."""
        self.stop_envoys()
        self.requests = case["requests"]

    def envoy_for(self, question: Question) -> Envoy:
        for known, envoy in self.running:
            if known == question:
                return envoy

        # Only one calling sidecar can have the addresses of the Services.
        if question.side not in (SERVER, EDGE):
            self.stop_envoys()

        # Tombolo's sidecar has the address of the pod.
        own = f"127.12.0.{len(self.running) + 1}"
        envoy = Envoy(self.program, self.folder, own, self.configuration(question, own))
        self.running.append((question, envoy))
        return envoy

    def configuration(self, question: Question, own: str) -> Json:
        serves, is_gateway = question.side == SERVER, question.side == EDGE
        namespace = world.VAULT.namespace if serves else question.side
        addresses = {address(question, request, own) for request in self.requests}
        sidecar = {
            "services": world.services(),
            "slices": world.slices(0),
            "namespace": namespace,
            "labels": world.EDGE_LABELS if is_gateway else {"app": world.ACCOUNTS[namespace], "version": world.VERSION},
            "isGateway": is_gateway,
            "pod": world.VAULT_SIDECAR if serves else CALLER,
            "listen": [f"{host}:{port}" for host, port in addresses],
            "application": world.VAULT_APPLICATION if serves else "",
            "certificate": f"{namespace}.pem",
            "key": f"{namespace}.key",
            "trusted": "trusted.pem",
            "secrets": certificates.secrets(question.revokes) if is_gateway else [],
            "mesh": question.mesh(),
            "severalProviders": question.several_providers,
        }

        generated = self.generate(with_names(question.objects), sidecar)
        if generated["refused"]:
            raise ValueError(f"Istio refuses a part of {question}: {generated['refused']}")

        if question.reroutes:
            reroute_after_policies(generated["envoy"])
        if question.routes_all:
            route_every_request(generated["envoy"])
        return dict(generated["envoy"])

    def ask(self, question: Question, request: Request) -> Answer:
        envoy = self.envoy_for(question)
        caller = request.get("caller") if envoy.accepts_tls else None
        way = client.Way(
            address(question, request, envoy.address)[0],
            self.callers[caller] if caller else None,
            envoy.settle,
            lambda headers: "mirror" in matched(question, headers)[0],
            question.side == EDGE,
        )

        observed = [client.observe(way, request) for _ in range(client.repetitions(request))]
        if has_state(request):
            self.stop_envoys()

        headers = observed[0][1]
        is_routed = headers.get("x-istio-route") != "default"
        outcomes = [outcome for outcome, _ in observed]
        # Only the answer to a preflight has no explanation.
        details = headers.get("x-istio-details", "cors_response" if "access-control-allow-origin" in headers else "")
        return Answer(question, request, outcomes, is_routed, *matched(question, headers), details)


def address(question: Question, request: Request, own: str) -> tuple[str, int]:
    """Where a request reaches the Envoy with the address `own`."""
    if question.side == EDGE:
        return own, world.edge_port(request)
    name, port = address_of(request)
    return own if question.side == SERVER else world.service_named(name).cluster_ip, port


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
