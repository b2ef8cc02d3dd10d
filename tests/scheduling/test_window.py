"""The window of overlapping operations follows the round trip and the processing time."""

import pytest

from kvraft.scheduling.window import MAX_SIZE, PERIOD_S, RecentMinimum, Window


class Clock:
    def __init__(self):
        self.time, self.timers = 0.0, []
        self.window = Window(lambda: self.time, self.timers.append)

    def settle(self, latency_ms, round_trip_ms):
        for _ in range(100):
            self.window.on_finished(latency_ms / 1000, round_trip_ms / 1000)
        return self.window


@pytest.mark.parametrize(
    ("latency_ms", "round_trip_ms", "size"),
    [
        (1.0, 0.9, 1),  # loopback
        (15.0, 1.0, 1),  # a busy cluster on loopback
        (22.0, 0.5, 1),  # a slow disk
        (25.0, 0.0, 1),  # an unknown round trip
        (21.0, 20.0, 10),
        (26.0, 20.0, 4),
        (45.0, 20.0, 1),  # processing time dominates
        (101.0, 100.0, MAX_SIZE),
    ],
)
def test_the_window_starts_one_operation_per_processing_time(latency_ms, round_trip_ms, size):
    assert Clock().settle(latency_ms, round_trip_ms).size == size


def test_one_stall_does_not_close_the_window():
    window = Clock().settle(52, 50)
    window.on_finished(2.0, 0.05)
    assert window.size > 4


def test_operations_are_spaced_evenly_with_one_timer_each():
    clock = Clock()
    window = clock.settle(26, 20)
    window.on_started(0.0)
    clock.time = 0.001

    assert [window.is_open(1), window.is_open(1)] == [False, False]
    assert clock.timers == [pytest.approx(0.0055)]
    clock.time += clock.timers[0] - 1e-6  # timers can fire early
    assert [window.is_open(count) for count in (1, 4, 5)] == [True, True, False]


def test_the_minimum_forgets_an_old_route():
    minimum = RecentMinimum()
    minimum.add(0.0, 0.001)
    seen = []
    for second in range(1, 3 * int(PERIOD_S)):
        minimum.add(second, 0.05 + second % 2)
        seen.append(minimum.value)

    assert seen == [0.001] * 9 + [0.05] * 5
