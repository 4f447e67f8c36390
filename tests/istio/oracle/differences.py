"""The table "Differences from Istio" of docs/guide/traffic.md.

A difference excuses nothing. It changes the question to Istio, or one field of the answer. Tombolo must then give
exactly this answer, so a difference cannot hide another one. Each has the subject of its row as its name.
"""

import copy
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from . import readings
from .case import EDGE, SERVER, Json, Object, Outcome, Request, address_of, namespace_of
from .istio import Answer, Istio, Question

# A status of gRPC.
DEADLINE_EXCEEDED = 4

NO_RESPONSE = 0


def unclear_conditions(_: Istio, question: Question, request: Request) -> Question:
    return replace(question, objects=readings.decided_against_caller(question.objects, request))


def no_default_retries(_: Istio, question: Question, request: Request) -> Question:
    return replace(question, retries=False) if "x-fail" in request.get("headers", {}) else question


def default_ejection(_: Istio, question: Question, request: Request) -> Question:
    if request.get("form") != "series" or "outlierDetection" in json.dumps(question.objects):
        return question
    detection = {"consecutiveGatewayErrors": 3, "consecutive5xxErrors": 0, "maxEjectionPercent": 50}

    def changed(one: Object) -> Object:
        policy = {**one["spec"].get("trafficPolicy", {}), "outlierDetection": detection}
        return {**one, "spec": {**one["spec"], "trafficPolicy": policy}} if one["kind"] == "DestinationRule" else one

    return replace(question, objects=list(map(changed, question.objects)))


def one_ejection(_: Istio, question: Question, request: Request) -> Question:
    """One of the two endpoints is 50 %."""
    objects = copy.deepcopy(question.objects)
    for one in objects if request.get("form") == "series" else []:
        if (detection := one["spec"].get("trafficPolicy", {}).get("outlierDetection")) is not None:
            detection["maxEjectionPercent"] = max(detection.get("maxEjectionPercent", 0), 50)
    return replace(question, objects=objects)


def strict_is_not_hidden(istio: Istio, question: Question, request: Request) -> Question:
    """Leaves out the PeerAuthentications without a mode for the port, if a caller without mTLS is refused then."""
    port = str(address_of(request)[1])

    def sets(mode: Json) -> bool:
        return bool(mode.get("mode", "UNSET") != "UNSET")

    def for_port(one: Object) -> bool:
        return sets(one["spec"].get("portLevelMtls", {}).get(port, {}))

    modes = [one for one in question.objects if one["kind"] == "PeerAuthentication"]
    if len(modes) < 2 or "caller" in request:
        return question
    deciding = sorted(
        (one for one in modes if for_port(one) or sets(one["spec"].get("mtls", {}))), key=lambda one: not for_port(one)
    )
    changed = replace(question, objects=[one for one in question.objects if one not in modes] + deciding)
    return changed if istio.ask(changed, request).outcomes[0]["status"] == NO_RESPONSE else question


def full_hosts(_: Istio, question: Question, __: Request) -> Question:
    def full(text: str) -> str:
        return re.sub(r'"(\w+\.library)(\.svc)?"', r'"\1.svc.cluster.local"', text)

    text = re.sub(r'"hosts?": \[?"[^"]*"', lambda found: full(found[0]), json.dumps(question.objects))
    return question if question.side == SERVER else replace(question, objects=json.loads(text))


def own_routes_first(istio: Istio, question: Question, request: Request) -> Question:
    kept = [one for one in question.objects if one["kind"] != "VirtualService" or namespace_of(one) == question.side]
    own = replace(question, objects=kept)
    has_both = own != question and any(one["kind"] == "VirtualService" for one in kept)
    return own if has_both and istio.ask(own, request).is_routed else question


QUESTIONS: dict[str, Callable[[Istio, Question, Request], Question]] = {
    "paths, hosts, methods and headers in access rules": unclear_conditions,
    "retries without `retries`": no_default_retries,
    "ejection without `outlierDetection`": default_ejection,
    "`maxEjectionPercent` below one endpoint": one_ejection,
    "`STRICT` behind an older PeerAuthentication without a mode": strict_is_not_hidden,
    "the hosts `web.shop` and `web.shop.svc`": full_hosts,
    "several VirtualServices for a host": own_routes_first,
}


def path_as_written(answer: Answer, request: Request, outcome: Outcome) -> Outcome:
    paths = [name for name in ("path", "mirror path") if name in outcome and "rewrite" not in answer.rule]
    return outcome | {name: request.get("path", "/") for name in paths}


def single_slash(answer: Answer, _: Request, outcome: Outcome) -> Outcome:
    new = answer.rule.get("rewrite", {}).get("uri", "")
    if not new.endswith("/") or set(answer.condition.get("uri", {})) - {"prefix"}:
        return outcome
    paths = {name: str(outcome[name]) for name in ("path", "mirror path") if name in outcome}
    return outcome | {name: new + path.removeprefix(new).removeprefix("/") for name, path in paths.items()}


def one_port(answer: Answer, request: Request, outcome: Outcome) -> Outcome:
    redirect = answer.rule.get("redirect", {})
    host, _, written = redirect.get("authority", "").partition(":")
    if not written or "port" not in redirect:
        return outcome
    return outcome | {"response location": str(outcome["response location"]).replace(f"{host}:{written}:", f"{host}:")}


def https_port(answer: Answer, _: Request, outcome: Outcome) -> Outcome:
    if answer.rule or outcome.get("status") != 301:
        return outcome
    return outcome | {"response location": re.sub(r"^(https://[^/:]+):\d+", r"\1", str(outcome["response location"]))}


def own_responses(answer: Answer, _: Request, outcome: Outcome) -> Outcome:
    if "directResponse" in answer.rule:
        return {name: value for name, value in outcome.items() if name != "response location"}
    if "grpc" in outcome:
        return outcome | {"grpc": DEADLINE_EXCEEDED} if answer.details.endswith("_timeout") else outcome
    if answer.details == "cluster_not_found":
        return outcome | (
            {"statuses": str(outcome["statuses"]).replace("503", "500")} if "statuses" in outcome else {"status": 500}
        )
    if answer.details.startswith("upstream_reset_before_response_started{connection_termination"):
        return outcome | {"status": 502}
    return outcome | {"status": 403} if outcome.get("status") == NO_RESPONSE else outcome


ANSWERS: dict[str, Callable[[Answer, Request, Outcome], Outcome]] = {
    "the path that the application gets": path_as_written,
    "`rewrite.uri: /` for the prefix `/a`": single_slash,
    "a redirect with `port`, and another port in `authority`": one_port,
    "`httpsRedirect` for a `Host` with a port": https_port,
    "responses of the sidecar": own_responses,
}

# The rows about the validity of objects.
APPLIED_WITH_WARNING = "some objects that Istio refuses"

# Those about objects that only Istio accepts, each with the problem that Tombolo reports.
REFUSED = {
    "`connection.sni` and `:path` in `when`": r"key 'connection\.sni' is not known",
    "the `redirectCode` 300, 304 to 306, and above 308": r"redirectCode is (300|30[4-69]|3[1-9]\d);",
}

NAMES = [*QUESTIONS, *ANSWERS, APPLIED_WITH_WARNING, *REFUSED]


def row_of_problem(problem: str) -> str:
    """The row that allows Tombolo to report a problem in an object that Istio accepts, or nothing."""
    return next((name for name, pattern in REFUSED.items() if re.search(pattern, problem)), "")


@dataclass
class Expectation:
    """What Tombolo may do with a request."""

    outcomes: list[Outcome]
    # Why that is not what Istio does.
    differences: list[str]

    def is_met_by(self, outcomes: list[Outcome]) -> bool:
        return all(outcome in self.outcomes for outcome in outcomes)


def expectation(istio: Istio, question: Question, request: Request, answer: Answer) -> Expectation:
    """Applies all differences to Istio's `answer`."""
    names = []
    for name, change in QUESTIONS.items():
        if (changed := change(istio, question, request)) != question:
            question, before = changed, answer
            answer = istio.ask(question, request)
            names += [name] * (not Expectation(before.outcomes, []).is_met_by(answer.outcomes))
    outcomes = answer.outcomes
    for name, correct in ANSWERS.items():
        if question.side == EDGE and correct is path_as_written:
            continue
        if (corrected := [correct(answer, request, outcome) for outcome in outcomes]) != outcomes:
            outcomes = corrected
            names.append(name)
    return Expectation(outcomes, names)
