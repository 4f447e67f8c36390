"""Sends a request to a sidecar, and returns what the caller and the backends see."""

import contextlib
import http.client
import itertools
import socket
import ssl
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace

import h2.config
import h2.connection
import h2.events

from . import certificates, tokens, world
from .backends import NOTES, OF_EDGE, chosen
from .case import Outcome, Request, address_of

CORS = ["allow-origin", "allow-methods", "allow-headers", "allow-credentials", "expose-headers", "max-age"]
RESPONSE_HEADERS = ["location", "set-cookie", "x-a", "x-b", *(f"access-control-{name}" for name in CORS)]

# The status that a gRPC client derives from a response without one. All others are UNKNOWN.
GRPC_OF_HTTP = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}

BURST = 4
SERIES = 16

# A request that is neither answered nor at a backend after this time waits in the sidecar.
WAITING_SECONDS = 0.5

# An outcome, and the headers of the first response.
Observed = tuple[Outcome, dict[str, str]]

IDS = map(str, itertools.count())


@dataclass
class Way:
    """How a request reaches a sidecar."""

    address: str
    tls: ssl.SSLContext | None = None
    # Returns when the sidecar has drawn its conclusions from the last response.
    settle: Callable[[], None] = lambda: None
    # Whether the response with these headers is followed by a copy for a mirror.
    is_mirrored: Callable[[dict[str, str]], bool] = lambda _: False
    is_edge: bool = False


@dataclass
class Response:
    # 0: the connection has ended without one.
    status: int = 0
    headers: list[tuple[str, str]] = field(default_factory=list)
    body: str = ""
    # What the handshake with the edge has shown.
    handshake: Outcome = field(default_factory=dict)


def connect(way: Way, request: Request) -> socket.socket:
    port = world.edge_port(request) if way.is_edge else address_of(request)[1]
    source = (request["source"], 0) if "source" in request else None
    connection = socket.create_connection((way.address, port), world.DEADLINE_SECONDS, source)

    if (handshake := request.get("tls")) is not None:
        context = certificates.client(handshake.get("certificate"), handshake.get("version", "1.3"))
        return context.wrap_socket(connection, server_hostname=handshake.get("name"))
    return way.tls.wrap_socket(connection) if way.tls else connection


def lines(request: Request, identifier: str) -> list[tuple[str, str]]:
    headers = {"x-id": identifier, **request.get("headers", {})}
    return [(name, one) for name, value in headers.items() for one in (value if isinstance(value, list) else [value])]


def send_http1(connection: socket.socket, request: Request, identifier: str) -> Response:
    method = request.get("method", "GET")
    headers = [("host", request["to"]), ("content-length", "0"), *lines(request, identifier)]
    head = [f"{method} {request.get('path', '/')} HTTP/1.1", *(f"{name}: {value}" for name, value in headers)]
    try:
        connection.sendall(tokens.expanded("\r\n".join([*head, "", ""])).encode())
        with contextlib.closing(http.client.HTTPResponse(connection, method=method)) as response:
            response.begin()
            return Response(response.status, response.getheaders(), response.read().decode())
    except ConnectionError:
        return Response()


def send_grpc(connection: socket.socket, request: Request, identifier: str) -> Response:
    state = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
    state.initiate_connection()
    head = [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", request["to"]),
        (":path", request.get("path", "/")),
    ]
    head += [("content-type", "application/grpc"), ("te", "trailers"), *lines(request, identifier)]
    state.send_headers(1, head, end_stream=True)
    response = Response()
    while True:
        connection.sendall(state.data_to_send())
        if not (data := connection.recv(65536)):
            return response
        for event in state.receive_data(data):
            if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                response.headers += [(str(name), str(value)) for name, value in event.headers]
                response.status = int(dict(response.headers)[":status"])
            elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
                return response


def send_https(way: Way, request: Request, identifier: str) -> Response:
    """A refused handshake counts as a connection that has ended. In TLS 1.3, a client learns of it only when it reads."""
    try:
        with connect(way, request) as connection:
            assert isinstance(connection, ssl.SSLSocket)
            handshake = certificates.negotiated(connection)
            response = send_http1(connection, request, identifier)
    except ssl.SSLError, ConnectionError:
        return Response()

    return replace(response, handshake=handshake) if response.status else response


def send(way: Way, request: Request, identifier: str) -> Response:
    if "tls" in request:
        return send_https(way, request, identifier)
    with connect(way, request) as connection:
        return (send_grpc if request.get("form") == "grpc" else send_http1)(connection, request, identifier)


def happens_within(seconds: float, condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.005)
    return condition()


def single(way: Way, request: Request) -> Observed:
    identifier = next(IDS)
    visits = NOTES[identifier].visits
    response = send(way, request, identifier)
    headers = {name.lower(): value for name, value in response.headers}
    outcome = chosen(response.headers, RESPONSE_HEADERS, "response") | response.handshake
    if checks := NOTES[identifier].checks:
        outcome |= {**checks[0], "authorizer checks": len(checks)}
    # An empty list allows as little as none.
    if outcome.get("response access-control-allow-headers") == "":
        del outcome["response access-control-allow-headers"]
    if request.get("form") == "grpc":
        outcome["grpc"] = int(headers.get("grpc-status", GRPC_OF_HTTP.get(response.status, 2)))
    else:
        outcome["status"] = response.status
    if response.body == "direct":
        outcome["body"] = response.body

    def copies() -> list[Outcome]:
        return [visit.seen for visit in visits if str(visit.seen["backend"]).startswith(world.COPIES.name)]

    if way.is_mirrored(headers):
        happens_within(WAITING_SECONDS, lambda: bool(copies()))
    tries = [visit.seen for visit in visits if visit.seen not in copies()]
    outcome |= {f"mirror {name}": value for copy in copies() for name, value in copy.items()}
    if tries:
        outcome |= {**tries[-1], "tries": len(tries)}
    # Only Istio's sidecars write these headers too.
    for name in [] if way.is_edge else OF_EDGE:
        outcome = {own: value for own, value in outcome.items() if not own.endswith(name)}
    # It is chance which endpoint gets the last try.
    if "x-fail" in request.get("headers", {}):
        outcome.pop("version", None)
    return outcome, headers


def burst(way: Way, request: Request) -> Observed:
    """Adds one request after the other while the backend holds all responses."""
    identifier = next(IDS)
    notes = NOTES[identifier]
    held: Request = {**request, "headers": {"x-fail": "hold"}}
    responses: list[Future[Response]] = []
    with ThreadPoolExecutor(BURST) as pool:
        for count in range(1, BURST + 1):
            responses.append(pool.submit(send, way, held, identifier))
            happens_within(WAITING_SECONDS, lambda: len(notes.visits) + sum(one.done() for one in responses) == count)
        at_once = len(notes.visits)
        notes.released.set()
    statuses = " ".join(str(one.result().status) for one in responses)
    return {"at once": at_once, "statuses": statuses}, dict(responses[0].result().headers)


def series(way: Way, request: Request) -> Observed:
    """Sends requests over one connection."""
    identifier, failures = next(IDS), 0
    with connect(way, request) as connection:
        for _ in range(SERIES):
            failures += send_http1(connection, request, identifier).status != 200
            way.settle()
    if "x-fail" in request.get("headers", {}):
        return {"failures": failures}, {}
    visits = NOTES[identifier].visits
    protocols = " ".join(sorted({visit.protocol for visit in visits}))
    return {
        "failures": failures,
        "connections": len({id(visit.connection) for visit in visits}),
        "protocols": protocols,
    }, {}


def client_hello(name: str) -> bytes:
    sent = ssl.MemoryBIO()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name)
    with contextlib.suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    return sent.read()


def stream(way: Way, request: Request) -> Observed:
    try:
        with connect(way, request) as connection:
            connection.sendall(client_hello(request["sni"]) if "sni" in request else b"\0\1\2\3")
            answer = connection.recv(100).decode()
    except ConnectionError:
        answer = ""
    backend, _, version = answer.partition(" ")
    return {"backend": backend, "version": version} if answer else {"backend": "none"}, {}


def observe(way: Way, request: Request) -> Observed:
    return {"burst": burst, "series": series, "stream": stream}.get(request.get("form", ""), single)(way, request)


def repetitions(request: Request) -> int:
    """How often a request is sent. Two reach both endpoints of a service, but failures spend the retry budget."""
    is_plain = request.get("form") not in ("burst", "series") and "x-fail" not in request.get("headers", {})
    return 2 if is_plain else 1
