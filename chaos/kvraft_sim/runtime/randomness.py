"""Reproducible random number streams that are identical in every Python version.

This module uses only `random.Random.random()`, because Python guarantees a stable sequence only for
that method ("Notes on Reproducibility" in the `random` documentation). Each part of the simulator
has its own stream, so removing a fault from a plan does not change the other parts' random numbers.
"""

import math
from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

SHARES: Final = (0, 1, 1, 4)
"""Each run multiplies the frequency of each fault and operation by one of these factors, chosen at
random. On average, a quarter of them are disabled, and a quarter become four times as frequent.
"""
PIECE_BYTES: Final = 6
"""Number of random bytes to extract from each random float, which has 53 random bits."""


class RandomStream:
    """One stream of random numbers."""

    __slots__ = ("random",)

    def __init__(self, seed: int, stream: str) -> None:
        self.random = Random(f"{seed}/{stream}").random

    def between(self, low: float, high: float) -> float:
        """Return a uniform number in [low, high)."""
        return low + (high - low) * self.random()

    def spread(self, low: float, high: float) -> float:
        """Return a log-uniform random number between `low` and `high`."""
        return low * math.exp(self.random() * math.log(high / low))

    def below(self, bound: int) -> int:
        """Return an integer in [0, bound)."""
        return int(self.random() * bound)

    def integer(self, low: int, high: int) -> int:
        """Return an integer in [low, high]."""
        return low + self.below(high - low + 1)

    def pick[T](self, options: Sequence[T]) -> T:
        """Return a uniformly chosen element of `options`."""
        return options[int(self.random() * len(options))]

    def mix(self, weights: Mapping[str, int]) -> tuple[str, ...]:
        """Scale each option's weight by a random factor, and return a tuple that repeats each
        option as often as its scaled weight.

        With fixed weights, some combinations of options would almost never occur. Random scaling
        lets some runs concentrate on those combinations.
        """
        shares = {word: weight * self.pick(SHARES) for word, weight in weights.items()}
        words = shares if any(shares.values()) else weights
        return tuple(word for word in words for _ in range(words[word]))

    def sample[T](self, options: Sequence[T], count: int) -> list[T]:
        """Return `count` distinct elements of `options`, in random order."""
        left = list(options)
        return [left.pop(self.below(len(left))) for _ in range(count)]

    def bytes(self, count: int) -> bytes:
        """Return random bytes."""
        pieces = range(0, count, PIECE_BYTES)
        bound = 1 << 8 * PIECE_BYTES
        return b"".join(self.below(bound).to_bytes(PIECE_BYTES, "big") for _ in pieces)[:count]

    def waiting_time(self, mean: float) -> float:
        """Return an exponentially distributed waiting time with the given mean."""
        return -math.log(1.0 - self.random()) * mean

    def happens(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random() < probability
