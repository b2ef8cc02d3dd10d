"""Random numbers are the same in every Python version, and come from one source."""

import ast
from pathlib import Path

import pytest

import kvraft_sim
from kvraft_sim.runtime.randomness import RandomStream

MODULES = sorted(Path(kvraft_sim.__path__[0]).rglob("*.py"))
SOURCES_OF_CHANCE = {"random", "secrets", "uuid", "os.urandom"}
ALLOWED = {
    ("randomness.py", "random.Random"),
    ("named_workloads.py", "random.Random"),  # scripts are written for it, on real clusters too
}


def drawn():
    """Some of each kind, one after the other: a draw more or less moves all that follow."""
    chance = RandomStream(7, "golden")
    return [
        [chance.random() for _ in range(3)],
        [chance.below(1000) for _ in range(4)],
        [chance.integer(3, 6) for _ in range(4)],
        [chance.pick("abc") for _ in range(4)],
        chance.bytes(8).hex(),
        chance.sample(range(5), 3),
        chance.between(1.0, 2.0),
        [chance.happens(0.5) for _ in range(4)],
        chance.waiting_time(2.0),
    ]


def test_the_draws_of_a_seed_are_fixed():
    assert drawn() == [
        [0.596052220800874, 0.38055211274905076, 0.8373656717685818],
        [688, 799, 863, 689],
        [3, 4, 4, 6],
        ["c", "a", "a", "b"],
        "ef4a68978ff2ccd5",
        [3, 1, 2],
        1.2234442143582658,
        [False, False, False, True],
        pytest.approx(1.368621716229394, rel=1e-15),  # log comes from the C library
    ]


def test_bytes_are_as_many_as_asked():
    chance = RandomStream(1, "bytes")
    assert [len(chance.bytes(count)) for count in range(20)] == list(range(20))


def test_integers_reach_both_ends():
    chance = RandomStream(1, "integers")
    assert {chance.integer(3, 5) for _ in range(100)} == {3, 4, 5}


def sources_used(path):
    """Names of the doors to chance that a module imports or reaches into."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{each.name}" for each in node.names]
        elif isinstance(node, ast.Import):
            names = [each.name for each in node.names]
        elif isinstance(node, ast.Attribute):
            names = [ast.unparse(node)]
        else:
            continue
        for name in names:
            if name in SOURCES_OF_CHANCE or name.split(".")[0] in SOURCES_OF_CHANCE:
                yield path.name, name


def test_spread_draws_every_order_of_magnitude():
    chance = RandomStream(1, "spread")
    drawn = [chance.spread(0.001, 1.0) for _ in range(3_000)]
    assert all(0.001 <= each < 1.0 for each in drawn)
    for power in range(3):
        share = sum(10**power / 1000 <= each < 10**power / 100 for each in drawn) / len(drawn)
        assert share == pytest.approx(1 / 3, abs=0.05)


def test_each_run_has_its_own_mix_of_options():
    weights = {"one": 1, "two": 2, "three": 3}
    mixes = [RandomStream(seed, "mix").mix(weights) for seed in range(200)]
    assert {len(set(mix)) for mix in mixes} == {1, 2, 3}
    assert {mix.count("two") for mix in mixes} == {0, 2, 8}


def test_a_mix_is_never_empty():
    assert all(RandomStream(seed, "mix").mix({"one": 1}) for seed in range(20))


@pytest.mark.tier("slow")
def test_the_simulator_draws_random_numbers_only_from_chance():
    assert {found for path in MODULES for found in sources_used(path)} == ALLOWED


def test_chance_uses_only_the_random_method_of_the_generator():
    """The one method whose sequence Python promises to keep for a seed."""
    (chance,) = [path for path in MODULES if path.name == "randomness.py"]
    tree = ast.parse(chance.read_text())
    made = [
        node
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "Random"
    ]
    used = [node for node in ast.walk(tree) if getattr(node, "value", None) in made]
    assert [node.attr for node in used] == ["random"]
