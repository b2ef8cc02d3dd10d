"""`kvraft` commands in this process, because loading Python and gRPC is most of their work."""

import shlex
from contextlib import chdir
from pathlib import Path

from click.testing import CliRunner, Result

from kvraft.cli.app import app


def kvraft(*words: object, folder: Path | None = None, **environment: str) -> Result:
    """Run a command as if it had been typed in a folder."""
    with chdir(folder or Path.cwd()):
        return CliRunner().invoke(app, [*map(str, words)], env=environment)


def run(line, status=0, stdin=None, **environment):
    words = ["--timeout", "60", *shlex.split(line)]
    done = CliRunner().invoke(app, words, input=stdin, env=environment)
    assert done.exit_code == status, done.output
    return done
