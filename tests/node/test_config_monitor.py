"""A mistake in the settings is told before the restart that would fail."""

import asyncio
import os
from functools import partial

from kvraft.config import are_piped, load
from kvraft.node.config_monitor import ConfigMonitor
from tests.harness.waiting import until

GOOD = """name = "n1"
data_dir = "d"
[peers]
n1 = "127.0.0.1:1"
n2 = "127.0.0.1:2"
n3 = "127.0.0.1:3"
"""


def test_settings_that_the_next_start_could_not_read_are_named(tmp_path):
    asyncio.run(make_mistakes(tmp_path))


async def make_mistakes(tmp_path):
    file = tmp_path / "kvraft.toml"
    file.write_text(GOOD)
    read = partial(load, ["--config", str(file)], {})
    watch = ConfigMonitor(read(), read)
    looking = asyncio.create_task(watch.run(0.01))

    async def told(words: str) -> None:
        await asyncio.to_thread(until, lambda: words in "".join(map(str, watch.problems())))

    await asyncio.sleep(0.1)
    assert not [*watch.problems()]
    file.write_text(GOOD.replace("name", "nmae", 1))
    await told("unknown option 'nmae' (did you mean name?); this node keeps running, but")
    file.write_text(f'listen = "10.0.0.1:4379"\n{GOOD}')
    await told("would be unprotected")
    file.unlink()
    await told("cannot read")
    file.write_text(f'listen = "10.0.0.1:4379"\ninsecure = true\n{GOOD}')
    await asyncio.to_thread(until, lambda: not [*watch.problems()])
    looking.cancel()


def test_settings_from_a_pipe_are_read_only_once(tmp_path):
    file, pipe = tmp_path / "kvraft.toml", tmp_path / "pipe"
    file.write_text(GOOD)
    os.mkfifo(pipe)

    assert are_piped(["--config", str(pipe)], {})
    assert are_piped([], {"KVRAFT_CONFIG": str(pipe)})
    assert not are_piped(["--config", str(file)], {})
    assert not are_piped([], {})
