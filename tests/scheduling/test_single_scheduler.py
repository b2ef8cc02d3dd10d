"""Only the scheduler shares the event loop's time: no other server code yields by itself."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2] / "kvraft"
EXEMPT = {"consensus", "storage", "cli", "scheduler.py"}
ALLOWED = {
    # These postpone one short callback, to avoid calling back into their caller.
    ("api/common/buffers.py", "call_soon"),
    ("api/execution/strangers.py", "call_soon"),
    ("net/tls_transport.py", "call_soon"),
    # These wait for files or name resolution.
    ("net/cert_reload.py", "to_thread"),
    ("node/address_monitor.py", "to_thread"),
    ("node/config_monitor.py", "to_thread"),
    ("node/loop.py", "run_in_executor"),
    ("node/member_urls.py", "to_thread"),
    # These call a library that cannot pause.
    ("api/access/passwords.py", "run_in_executor"),
    ("frontends/grpc/grpcio_server.py", "to_thread"),
    ("frontends/http/json_bodies.py", "run_in_executor"),
    ("frontends/http/metrics.py", "run_in_executor"),
}


def evasions(source: str) -> set[str]:
    """Return the calls that give up the loop, or leave it, without the scheduler."""
    found = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call):
            name = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
            is_zero = [getattr(each, "value", None) for each in node.args[:1]] == [0]
            if name in ("call_soon", "to_thread", "run_in_executor"):
                found.add(name)
            elif name in ("sleep", "call_later") and is_zero:
                found.add(f"{name}(0)")
    return found


def test_no_server_code_yields_or_starts_threads_by_itself() -> None:
    paths = (path.relative_to(ROOT) for path in ROOT.rglob("*.py"))
    found = {
        (path.as_posix(), call)
        for path in paths
        if path.parts[0] not in EXEMPT
        for call in evasions((ROOT / path).read_text())
    }

    assert found == ALLOWED


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("asyncio.sleep(0)", {"sleep(0)"}),
        ("sleep(0.0)", {"sleep(0)"}),
        ("asyncio.get_running_loop().call_soon(step)", {"call_soon"}),
        ("loop.call_later(0, step)", {"call_later(0)"}),
        ("asyncio.to_thread(convert)", {"to_thread"}),
        ("asyncio.sleep(POLL_S); loop.call_later(1.0, expire)", set()),
    ],
)
def test_each_way_to_yield_is_recognized(source: str, expected: set[str]) -> None:
    assert evasions(source) == expected
