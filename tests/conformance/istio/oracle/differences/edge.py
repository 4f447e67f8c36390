"""The differences in how the edge finds its client, and in the order of its steps."""

import copy
import itertools
import json
import re
from dataclasses import replace

from .. import world
from ..case import EDGE, Outcome, Request, specs_of, with_headers
from ..istio import Answer, Ask, Istio, Question

FOR, PROTO = "x-forwarded-for", "x-forwarded-proto"


def forwarded_for(request: Request) -> list[str]:
    """The addresses in the header and that of the connection, the nearest first."""
    lines = request.get("headers", {}).get(FOR, [])
    written = re.findall(r"[^, ]+", ",".join(lines) if isinstance(lines, list) else lines)
    return [request.get("source", "127.0.0.1"), *reversed(written)]


def trusted_hops(request: Request) -> list[str]:
    return list(itertools.takewhile(lambda address: address in world.PROXIES, forwarded_for(request)))


def proxies_by_address(_: Istio, question: Question, request: Request) -> Question:
    """If all addresses are trusted, the last one is the client."""
    hops = min(len(trusted_hops(request)), max(len(forwarded_for(request)) - 1, 1))
    return replace(question, proxies=hops)


def source_is_client(_: Istio, question: Question, request: Request) -> Question:
    if question.side != EDGE or not trusted_hops(request):
        return question

    text = json.dumps(question.objects)
    for peer, client in {
        "ipBlocks": "remoteIpBlocks",
        "notIpBlocks": "notRemoteIpBlocks",
        "source.ip": "remote.ip",
    }.items():
        text = text.replace(f'"{peer}"', f'"{client}"')
    return replace(question, objects=json.loads(text))


def redirects_without_routes(_: Istio, question: Question, __: Request) -> Question:
    objects = copy.deepcopy(question.objects)
    for server in (server for spec in specs_of(objects, "Gateway") for server in spec["servers"]):
        if server.get("tls", {}).get("httpsRedirect"):
            server["hosts"] = [host.rpartition("/")[2] for host in server["hosts"]]
    return replace(question, objects=objects)


def route_after_policies(_: Istio, question: Question, __: Request) -> Question:
    routes = json.dumps(specs_of(question.objects, "VirtualService"))
    return replace(question, reroutes='"x-user"' in routes or '"x-claim"' in routes)


def forwarded_headers(ask: Ask, answer: Answer) -> Answer:
    """The backend gets the client and the last proxy, and one of two schemes."""
    if answer.question.side != EDGE:
        return answer

    if schemes := answer.request.get("headers", {}).get(PROTO):
        first = str(schemes).partition(",")[0].replace("wss", "https")
        answer = ask(answer.question, with_headers(answer.request, {PROTO: first}))

    addresses = [address for address in forwarded_for(answer.request) if address != "unknown"]
    peer, client = addresses[0], addresses[: answer.question.proxies + 1][-1]
    chain = peer if client == peer else f"{client},{peer}"

    def with_chain(outcome: Outcome) -> Outcome:
        return outcome | {name: chain for name in outcome if name.endswith(FOR)}

    return answer.edited(with_chain)


def cors_first(ask: Ask, answer: Answer) -> Answer:
    """Without policies, the request shows which headers its first route gives to a response."""
    question = answer.question
    if question.side != EDGE or not (answer.is_refusal or answer.request.get("method") == "OPTIONS"):
        return answer

    routes = [one for one in question.objects if "Auth" not in one["kind"]]
    unguarded = ask(replace(question, objects=routes), answer.request)
    if unguarded.details == "cors_response":
        return unguarded
    return answer.with_fields_of(unguarded, "response access-control", "response x-b") if answer.is_refusal else answer
