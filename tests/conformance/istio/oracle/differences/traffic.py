"""The differences in routes, access rules and the handling of failures."""

import copy
import json
import re
from dataclasses import replace

from .. import readings
from ..case import EDGE, SERVER, Json, Object, Outcome, Request, address_of, namespace_of
from ..istio import Answer, Istio, Question
from ..tokens import NAME

# A status of gRPC.
DEADLINE_EXCEEDED = 4

NO_RESPONSE = 0


def unclear_conditions(_: Istio, question: Question, request: Request) -> Question:
    return replace(question, objects=readings.decided_against_caller(question.objects, request))


def no_default_retries(_: Istio, question: Question, request: Request) -> Question:
    return replace(question, retries=False) if "x-fail" in request.get("headers", {}) else question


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


def invalid_host_is_not_set(_: Istio, question: Question, __: Request) -> Question:
    def valid(fields: dict[str, Json]) -> Json:
        return {name: value for name, value in fields.items() if name != "host" or "%" not in value}

    return replace(question, objects=json.loads(json.dumps(question.objects), object_hook=valid))


def own_routes_first(istio: Istio, question: Question, request: Request) -> Question:
    kept = [one for one in question.objects if one["kind"] != "VirtualService" or namespace_of(one) == question.side]
    own = replace(question, objects=kept)
    has_both = own != question and any(one["kind"] == "VirtualService" for one in kept)
    return own if has_both and istio.ask(own, request).is_routed else question


def path_as_written(answer: Answer, request: Request, outcome: Outcome) -> Outcome:
    """Both sides remove the same tokens from the query."""
    if answer.question.side == EDGE:
        return outcome

    path, _, query = request.get("path", "/").partition("?")
    passed = str(outcome.get("path")).partition("?")[2].split("&")
    kept = [pair for pair in query.split("&") if not NAME.search(pair) or pair in passed]
    written = f"{path}?{'&'.join(kept)}".removesuffix("?")

    paths = [name for name in ("path", "mirror path") if name in outcome and "rewrite" not in answer.rule]
    asked = {name: request.get("path", "/") for name in outcome if name == "authorizer path"}
    return outcome | dict.fromkeys(paths, written) | asked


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
    if "directResponse" in answer.rule and not answer.is_refusal:
        return {name: value for name, value in outcome.items() if name != "response location"}
    if "grpc" in outcome:
        return outcome | {"grpc": DEADLINE_EXCEEDED} if answer.details.endswith("_timeout") else outcome
    if answer.details == "cluster_not_found":
        return outcome | (
            {"statuses": str(outcome["statuses"]).replace("503", "500")} if "statuses" in outcome else {"status": 500}
        )
    if answer.details.startswith("upstream_reset_before_response_started{connection_termination"):
        return outcome | {"status": 502}
    lacks_mtls = outcome.get("status") == NO_RESPONSE and answer.question.side != EDGE
    return outcome | {"status": 403} if lacks_mtls else outcome
