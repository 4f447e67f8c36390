"""The table "Differences from Istio" of docs/reference/istio.md.

A difference excuses nothing. It changes the question to Istio, the request, or fields of the answer. Tombolo must then
give exactly this answer, so a difference cannot hide another one. Each has the subject of its row as its name.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from ..case import Outcome, Request
from ..istio import Answer, Ask, Istio, Question
from . import authorizers, edge, tls, tokens, traffic

QUESTIONS: dict[str, Callable[[Istio, Question, Request], Question]] = {
    "paths, hosts, methods and headers in access rules": traffic.unclear_conditions,
    "retries without `retries`": traffic.no_default_retries,
    "`maxEjectionPercent` below one endpoint": traffic.one_ejection,
    "`STRICT` behind an older PeerAuthentication without a mode": traffic.strict_is_not_hidden,
    "the hosts `web.shop` and `web.shop.svc`": traffic.full_hosts,
    "several VirtualServices for a host": traffic.own_routes_first,
    "several providers of `CUSTOM` for a workload": authorizers.several_providers,
    "a new `Host` with `%`": traffic.invalid_host_is_not_set,
    "`httpsRedirect` for a host with a namespace": edge.redirects_without_routes,
    "trusted proxies": edge.proxies_by_address,
    "`ipBlocks` and `source.ip` at the edge": edge.source_is_client,
    "routes by the headers of tokens and authorizers": edge.route_after_policies,
    "two servers for TLS with the same host": tls.repeated_hosts,
    "`OPTIONAL_MUTUAL`, and TLS options such as `subjectAltNames`": tls.other_options_stop,
    "an intermediate authority without a revocation list": tls.no_list_revokes_nothing,
    "the authorizer of a request without a route": authorizers.asked_without_route,
}

# Each gets an answer and a way to ask again. Both include the differences above it.
REQUESTS: dict[str, Callable[[Ask, Answer], Answer]] = {
    "a token for another audience": tokens.other_audience,
    "an invalid token, and a `CUSTOM` provider that does not exist": authorizers.token_before_missing_provider,
    "a host of another server for TLS": tls.misdirected,
    "a client without SNI": tls.default_certificate,
    "the statuses 201 to 299 of an authorizer over HTTP": authorizers.each_success_allows,
    "the headers that an authorizer over HTTP may set": authorizers.never_those_of_client,
    "an invalid token beside a valid one": tokens.each_is_checked,
    "`bearer` in lower case, and a token's header with several lines": tokens.each_spelling_is_read,
    "the token of a CORS preflight": tokens.preflight_is_checked,
    "`X-Forwarded-For` and `X-Forwarded-Proto`": edge.forwarded_headers,
    "CORS at the edge": edge.cors_first,
    "several valid tokens": tokens.one_counts,
}

ANSWERS: dict[str, Callable[[Answer, Request, Outcome], Outcome]] = {
    "the path that the application gets": traffic.path_as_written,
    "`rewrite.uri: /` for the prefix `/a`": traffic.single_slash,
    "a redirect with `port`, and another port in `authority`": traffic.one_port,
    "`httpsRedirect` for a `Host` with a port": traffic.https_port,
    "responses of the sidecar": traffic.own_responses,
}

# The rows about the validity of objects.
APPLIED_WITH_WARNING = "some objects that Istio refuses"

# Those about objects that only Istio accepts, each with the problem that Tombolo reports.
REFUSED = {
    "`connection.sni` and `:path` in `when`": r"key 'connection\.sni' is not known",
    "the `redirectCode` 300, 304 to 306, and above 308": r"redirectCode is (300|30[4-69]|3[1-9]\d);",
}

# Those about objects that only Tombolo accepts, each with Istio's reason.
ACCEPTED = {"claims and identities in the rules of `CUSTOM`": "is currently not supported with CUSTOM action"}

NAMES = [*QUESTIONS, *REQUESTS, *ANSWERS, APPLIED_WITH_WARNING, *REFUSED, *ACCEPTED]


def row_of_refusal(refusal: str) -> str:
    """The row that allows Tombolo to accept an object that Istio refuses, or nothing."""
    return next((name for name, reason in ACCEPTED.items() if reason in refusal), "")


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


def remembering(istio: Istio, known: Answer) -> Ask:
    """Sends no request twice."""
    answers = [known]

    def ask(question: Question, request: Request) -> Answer:
        for answer in answers:
            if (answer.request, answer.question) == (request, question):
                return answer

        answers.append(istio.ask(question, request))
        return answers[-1]

    return ask


def including(ask: Ask, change: Callable[[Ask, Answer], Answer]) -> Ask:
    return lambda question, request: replace(change(ask, ask(question, request)), question=question, request=request)


def expectation(istio: Istio, answer: Answer) -> Expectation:
    """Applies all differences to Istio's `answer`."""
    question, request = answer.question, answer.request
    ask = remembering(istio, answer)
    names: list[str] = []

    def note(name: str, changed: Answer) -> Answer:
        if not Expectation(answer.outcomes, []).is_met_by(changed.outcomes):
            names.append(name)
        return changed

    for name, change_question in QUESTIONS.items():
        question = change_question(istio, question, request)
        answer = note(name, ask(question, request))

    for name, change in REQUESTS.items():
        ask = including(ask, change)
        answer = note(name, ask(question, request))

    for name, correct in ANSWERS.items():
        answer = note(name, answer.edited(lambda outcome: correct(answer, request, outcome)))

    return Expectation(answer.outcomes, names)
