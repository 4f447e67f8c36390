"""Random choices."""

import random
from collections.abc import Callable, Sequence
from typing import Any

from ..case import Json

RARE = 0.1


class Dice(random.Random):
    def pick(self, *usual: Any, rare: Sequence[Any] = ()) -> Any:
        return self.choice(rare if rare and self.chance(RARE) else usual)

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def some(self, **fields: tuple[float, Any]) -> Json:
        """Each field has its probability and its value."""
        return {name: value for name, (probability, value) in fields.items() if self.chance(probability)}

    def several(self, make: Callable[[Dice], Any], *counts: int) -> list[Any]:
        return [make(self) for _ in range(self.choice(counts))]

    def text_match(self, exact: list[str], prefix: list[str], regex: list[str]) -> Json:
        kind, values = self.pick(("exact", exact), ("prefix", prefix), ("regex", regex))
        return {kind: self.choice(values)}

    def caller(self) -> str:
        return self.choice(["staff", "staff", "library"])

    def path(self) -> str:
        usual = ["/", "/a", "/a", "/a/", "/a/b", "/ab", "/A", "/b", "/a/b/c"]
        path = self.pick(*usual, rare=["//a", "/a//b", "/b/../a", "/a/./b", "/a%2Fb", "/%61", "/a;v=1"])
        query = self.pick("", "", "", "?q=1", "?q=12&r=2", rare=["?q", "?q=", "?q=2&q=1", "?q=%31", "?Q=1"])
        return f"{path}{query}"

    def headers(self) -> Json:
        values = [self.pick("1", "12", "2", rare=["", ["1", "2"]]) for _ in range(2)]
        return self.some(**{"x-a": (0.5, values[0]), "x-b": (0.3, values[1])})
