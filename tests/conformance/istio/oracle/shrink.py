"""Reduces an example to the parts that matter."""

import copy
import itertools
from collections.abc import Callable, Iterator
from typing import Any

# Without these fields, a value would be no object or request at all.
KEPT = ("kind", "spec", "hosts", "host", "key", "form", "jwks")


def smaller(value: Any) -> Iterator[Any]:
    """All copies of a value that lack one part, the larger parts first."""
    keys = list(value) if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else []
    for key in keys:
        if len(keys) > 1 and key not in KEPT and not (key == "to" and isinstance(value[key], str)):
            less = copy.copy(value)
            del less[key]
            yield less
    for key in keys:
        for part in smaller(value[key]):
            less = copy.copy(value)
            less[key] = part
            yield less


def shrink[T](value: T, holds: Callable[[T], bool]) -> T:
    """A value for which `holds` is true, and from which no part can be removed."""
    at, first = 0, value
    while (less := next(itertools.islice(smaller(value), at, None), None)) is not None:
        value, at = (less, at) if holds(less) else (value, at + 1)
    return value if value is first else shrink(value, holds)
