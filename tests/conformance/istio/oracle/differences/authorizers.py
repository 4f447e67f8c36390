"""The differences in the providers of CUSTOM policies."""

from dataclasses import replace

from ..authorizers import providers_of
from ..case import EDGE, Object, Outcome, Request, specs_of, with_headers
from ..istio import Answer, Ask, Istio, Question


def several_providers(_: Istio, question: Question, __: Request) -> Question:
    names = {
        spec["provider"]["name"] for spec in specs_of(question.objects, "AuthorizationPolicy") if "provider" in spec
    }
    return replace(question, several_providers=len(names) > 1)


def asked_without_route(istio: Istio, question: Question, request: Request) -> Question:
    if question.side != EDGE or not providers_of(question.objects):
        return question

    # Istio asks before it reads tokens, so a rule for a claim is no route yet.
    rule = istio.ask(question, request).rule
    return replace(question, routes_all=not rule or "@request.auth.claims" in str(rule.get("match")))


def token_before_missing_provider(ask: Ask, answer: Answer) -> Answer:
    objects = [one for one in answer.question.objects if one["spec"].get("provider", {}).get("name") != "missing"]
    if objects == answer.question.objects or not answer.details.startswith("rbac"):
        return answer

    without = ask(replace(answer.question, objects=objects), answer.request)
    return without if without.refuses_token else answer


def decision(answer: Answer) -> int:
    return int(str(answer.request.get("headers", {}).get("x-decision", 200)))


def has_asked_over_http(answer: Answer) -> bool:
    return answer.outcomes[0].get("authorizer protocol") == "http"


def has_logged_in(answer: Answer) -> bool:
    """Whether an authorizer has set a token."""
    has_allowed = "authorizer protocol" in answer.outcomes[0] and decision(answer) < 300
    return has_allowed and "x-login" in answer.request.get("headers", {})


def each_success_allows(ask: Ask, answer: Answer) -> Answer:
    if not has_asked_over_http(answer) or decision(answer) not in range(201, 300):
        return answer
    return ask(answer.question, with_headers(answer.request, {"x-decision": None}))


def has_token(ask: Ask, question: Question, request: Request) -> bool:
    """Whether `Authorization` has a token that an issuer reads."""
    if "bearer" not in str(request.get("headers", {}).get("authorization", "")).lower():
        return False

    issuers = [one for one in question.objects if one["kind"] != "AuthorizationPolicy"]
    invalid: Request = {**request, "path": "/", "headers": {"authorization": "Bearer invalid"}}
    return ask(replace(question, objects=issuers), invalid).refuses_token


def is_beside_http_authorizer(ask: Ask, answer: Answer) -> bool:
    """Whether an authorizer over HTTP would be asked if its rules matched."""
    objects: list[Object] = [
        {**one, "spec": {**one["spec"], "rules": [{}]}} if "provider" in one["spec"] else one
        for one in answer.question.objects
        if one["spec"].get("provider", {}).get("name") != "missing"
    ]
    return has_asked_over_http(ask(replace(answer.question, objects=objects), answer.request))


def never_those_of_client(ask: Ask, answer: Answer) -> Answer:
    """A valid token of the client still gives its claims. Another one is gone before it can be refused or match."""
    request = with_headers(answer.request, {"x-user": None})
    if not has_asked_over_http(answer):
        is_removed = "x-user" in answer.request.get("headers", {}) and is_beside_http_authorizer(ask, answer)
        return ask(answer.question, request) if is_removed else answer

    changed = ask(answer.question, request)
    if has_logged_in(answer):
        return changed

    if changed.refuses_token or not has_token(ask, answer.question, request):
        changed = ask(answer.question, with_headers(request, {"authorization": None}))

    def without_token(outcome: Outcome) -> Outcome:
        return {name: value for name, value in outcome.items() if name != "request authorization"}

    return changed.edited(without_token).with_fields_of(answer, "authorizer")
