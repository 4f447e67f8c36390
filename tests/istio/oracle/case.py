"""What is compared: cases, their requests, and outcomes."""

from typing import Any, Literal, NotRequired, TypedDict

Json = dict[str, Any]

# What the caller and the backends see of a request.
Outcome = dict[str, str | int]


class Object(TypedDict):
    """An object of one of Istio's kinds."""

    kind: str
    namespace: NotRequired[str]
    # Only for an object that others refer to.
    name: NotRequired[str]
    spec: Json


class Request(TypedDict):
    # The header Host. It names the service and its port.
    to: str
    path: NotRequired[str]
    method: NotRequired[str]
    # `x-fail` tells the backend what to do: see backends.py.
    headers: NotRequired[dict[str, str | list[str]]]
    # On the serving side: the namespace of a caller with a sidecar. Without it, the caller has none.
    caller: NotRequired[str]
    # `burst` and `series` are several requests with one outcome. `stream` is a connection without HTTP.
    form: NotRequired[Literal["grpc", "burst", "series", "stream"]]
    # The name in the TLS handshake with which a stream begins.
    sni: NotRequired[str]


class Case(TypedDict):
    # The namespace of the calling sidecar, `server` for the sidecar in front of the application, or EDGE.
    side: str
    # The oldest comes first.
    objects: list[Object]
    requests: list[Request]


SERVER = "server"
# The namespace of the ingress gateway.
EDGE = "istio-system"


def namespace_of(one: Object) -> str:
    return one.get("namespace", "library")


def address_of(request: Request) -> tuple[str, int]:
    """The name of the called service, and its port."""
    host, _, port = request["to"].partition(":")
    return host.partition(".")[0], int(port or 80)


def has_state(request: Request) -> bool:
    """Whether the request needs a sidecar that has not yet called its endpoints."""
    return request.get("form") in ("burst", "series")


def documents(objects: list[Object]) -> list[Json]:
    """The objects as users write them."""
    return [
        {
            "apiVersion": ("security" if "Auth" in one["kind"] else "networking") + ".istio.io/v1",
            "kind": one["kind"],
            "metadata": {
                "name": one.get("name", f"object-{at}"),
                "namespace": namespace_of(one),
                "creationTimestamp": f"2026-01-{at + 1:02}T00:00:00Z",
            },
            "spec": one["spec"],
        }
        for at, one in enumerate(objects)
    ]
