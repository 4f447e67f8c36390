"""The differences in the check of tokens."""

from collections.abc import Iterable
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Literal

from ..case import EDGE, Outcome, Request, specs_of, with_headers
from ..istio import Answer, Ask
from ..tokens import NAME
from .authorizers import has_logged_in

PREFLIGHT = "access-control-request-method"
REDIRECT = 301


@dataclass(frozen=True)
class Token:
    """A token as a request has it: the value of a header, or a pair of the query or of the cookies."""

    location: Literal["authorization", "x-token", "query", "cookie"]
    text: str

    def forged(self) -> Token:
        return replace(self, text=NAME.sub("<forged>", self.text))


def query_of(request: Request) -> list[str]:
    return list(filter(None, request.get("path", "/").partition("?")[2].split("&")))


def tokens_of(answer: Answer) -> list[Token]:
    """Those of its request, after an authorizer has set one."""
    headers = answer.request.get("headers", {})
    found = [
        Token("authorization", str(headers.get("x-login" if has_logged_in(answer) else "authorization"))),
        Token("x-token", str(headers.get("x-token"))),
        *(Token("query", pair) for pair in query_of(answer.request)),
        *(Token("cookie", pair) for pair in str(headers.get("cookie")).split("; ")),
    ]
    return [token for token in found if NAME.search(token.text)]


def with_only(request: Request, token: Token) -> Request:
    """The header `Authorization` stays without its token, because rules may compare it."""
    headers, path = request.get("headers", {}), request.get("path", "/").partition("?")[0]
    changes = {name: "Bearer" for name in ("authorization", "x-login") if "bearer" in str(headers.get(name)).lower()}
    bare = with_headers({**request, "path": path}, {"x-token": None, "cookie": None, **changes})

    if token.location == "query":
        return {**bare, "path": f"{path}?{token.text}"}
    if token.location == "authorization":
        return {**bare, "headers": bare["headers"] | {name: headers[name] for name in changes}}
    return with_headers(bare, {token.location: token.text})


def other_audience(_: Ask, answer: Answer) -> Answer:
    return answer.edited(lambda outcome: outcome | {"status": 401}) if answer.refuses_token else answer


def first_refusal(ask: Ask, answer: Answer, requests: Iterable[Request]) -> Answer:
    """The answer to the first of `requests` whose token is refused, or else `answer`."""
    answers = (ask(answer.question, request) for request in requests)
    refusal = next((one for one in answers if one.refuses_token), None)
    return refusal.with_fields_of(answer, "authorizer") if refusal else answer


def each_is_checked(ask: Ask, answer: Answer) -> Answer:
    tokens = tokens_of(answer)
    return first_refusal(ask, answer, (with_only(answer.request, one) for one in tokens if len(tokens) > 1))


def each_spelling_is_read(ask: Ask, answer: Answer) -> Answer:
    written = answer.request.get("headers", {}).get("authorization", "")
    if isinstance(written, list):
        return first_refusal(ask, answer, [with_headers(answer.request, {"authorization": "Bearer <forged>"})])
    if not written.startswith("bearer ") or has_logged_in(answer):
        return answer

    usual = written.replace("bearer", "Bearer")
    changed = ask(answer.question, with_headers(answer.request, {"authorization": usual}))
    if "request authorization" in changed.outcomes[0]:
        changed = changed.edited(lambda outcome: outcome | {"request authorization": written})
    return changed.with_fields_of(answer, "authorizer")


def preflight_is_checked(ask: Ask, answer: Answer) -> Answer:
    has_issuers = bool(specs_of(answer.question.objects, "RequestAuthentication"))
    if not has_issuers or PREFLIGHT not in answer.request.get("headers", {}) or answer.details == "cors_response":
        return answer

    checked = ask(answer.question, with_headers(answer.request, {PREFLIGHT: None}))
    if answer.question.side != EDGE or checked.is_refusal or "corsPolicy" not in checked.rule:
        return checked

    # The claims have chosen a rule that may answer the preflight.
    rule = {name: value for name, value in checked.rule.items() if name != "match"}
    objects = deepcopy(answer.question.objects)
    for spec in specs_of(objects, "VirtualService"):
        spec["http"] = [rule]

    answered = ask(replace(answer.question, objects=objects), answer.request)
    return answered if answered.details == "cors_response" else checked


def is_refused(ask: Ask, answer: Answer, token: Token) -> bool:
    """Whether the issuers refuse the token if it is alone."""
    objects = [one for one in answer.question.objects if one["kind"] != "AuthorizationPolicy"]
    request = with_only(answer.request, token)
    if token.location == "authorization":
        request = with_headers(request, {"authorization": token.text})

    return ask(replace(answer.question, objects=objects), with_headers(request, {PREFLIGHT: None})).refuses_token


def field_of(token: Token, outcome: Outcome) -> str:
    """Where an outcome shows that the token has been passed on. A redirect keeps the query."""
    if token.location != "query":
        return f"request {token.location}"
    return "response location" if outcome["status"] == REDIRECT else "path"


def with_query(url: str | int, pairs: Iterable[str]) -> str:
    return f"{str(url).partition('?')[0]}?{'&'.join(pairs)}".removesuffix("?")


def without(outcome: Outcome, token: Token) -> Outcome:
    """A parameter is removed with all its values."""
    name = field_of(token, outcome)
    if token.location != "query" or name not in outcome:
        return {own: value for own, value in outcome.items() if own != name}

    pairs = str(outcome[name]).partition("?")[2].split("&")
    kept = [pair for pair in pairs if pair.partition("=")[0] != token.text.partition("=")[0]]
    return outcome | {name: with_query(outcome[name], kept)}


def is_removed(token: Token, outcome: Outcome) -> bool:
    return token.text not in str(outcome.get(field_of(token, outcome)))


def with_others(alone: Outcome, answer: Answer, counting: Token) -> Outcome:
    """Passes the other tokens of the request on."""
    outcome = dict(alone)
    if (url := field_of(Token("query", ""), alone)) in alone:
        outcome[url] = with_query(alone[url], query_of(answer.request))

    for token in tokens_of(answer) if "backend" in alone else []:
        if token.location == "cookie":
            outcome["request cookie"] = str(answer.request["headers"]["cookie"])
        elif token.location == "x-token" or token.location == "authorization" and "request authorization" in alone:
            outcome[field_of(token, alone)] = token.text

    return without(outcome, counting) if is_removed(counting, alone) else outcome


def one_counts(ask: Ask, answer: Answer) -> Answer:
    """The table does not say which one, so each may. Another one may have counted before an authorizer has set its own."""
    tokens = tokens_of(answer)
    if len(tokens) < 2 or any(is_refused(ask, answer, token) for token in tokens):
        return answer

    # An issuer reads a token if it would refuse a forged one in its place.
    accepted = [token for token in tokens if is_refused(ask, answer, token.forged())]
    if len(accepted) < 2:
        return answer

    alone = {token: ask(answer.question, with_only(answer.request, token)) for token in accepted}
    outcomes = [
        with_others(outcome, answer, token)
        for token, own in alone.items()
        for outcome in own.with_fields_of(answer, "authorizer").outcomes
    ]
    if has_logged_in(answer):
        removed = [token for token, own in alone.items() if is_removed(token, own.outcomes[0])]
        outcomes += [without(outcome, token) for outcome in outcomes for token in removed]
    return replace(answer, outcomes=outcomes)
