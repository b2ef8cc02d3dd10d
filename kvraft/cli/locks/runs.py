"""`kvraft runs`: list and resolve unfinished runs of jobs and functions that must run only once."""

import json
from typing import Any

import click

from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_done, print_json, print_unfolded
from kvraft.formats.printable import printable
lazy from kvraft_client._records.run_records import Job, marker_of
lazy from kvraft_client._sync.runs import Runs
lazy from kvraft_client._sync.unfinished_runs import unfinished_run
lazy from kvraft_client._wire.fences import as_lock_name

app = Commands(name="runs", help="Inspect and resolve unfinished runs of once-only jobs and calls.")

name_argument = click.argument("name", metavar="NAME", help="The name of the job or function.")
key_argument = click.argument("key", metavar="KEY", help="The run's key, from `kvraft runs list`.")


@app.client_command("list", "kvraft runs list charge -o json")
@click.argument(
    "name", required=False, metavar="NAME", help="List only the runs of this job or function."
)
def list_runs(settings: Settings, name: str | None) -> None:
    """List running, failed and crashed runs, which may have had side effects.

    `caller` is the HTTP client of a request, and `by` is the process that started the run.
    `-o json` prints {"runs": [...]}.
    """
    with settings.client() as kv:
        found = list(_runs(kv).list(name))
    if settings.as_json:
        print_json({"runs": [_json(each) for each in found]})
        return
    rows = (
        (printable(each.name), printable(each.key), each.state, printable(each.mark.caller),
         each.mark.at, printable(each.mark.by), printable(each.mark.error))
        for each in found
    )  # fmt: skip
    print_unfolded(("name", "key", "state", "caller", "begun", "by", "error"), rows)


@app.client_command("settle", "kvraft runs settle charge order-17 --answer '\"paid\"'")
@name_argument
@key_argument
@click.option(
    "--answer", default="null", metavar="JSON", help="The result that later calls receive, as JSON."
)
def settle(settings: Settings, name: str, key: str, *, answer: str) -> None:
    """Mark an unfinished run as done. Later calls with its key return the value of --answer."""
    try:
        given = json.loads(answer)
    except (ValueError, RecursionError) as error:
        raise click.BadParameter(f"--answer is not valid JSON: {error}") from error
    with settings.client() as kv:
        runs = _runs(kv)
        runs.settle(_one(runs, name, key), given)
    print_done(settings, f"{name} {key} is settled", {"settled": True})


@app.client_command("repeat", "kvraft runs repeat charge order-17")
@name_argument
@key_argument
def repeat(settings: Settings, name: str, key: str) -> None:
    """Declare that an unfinished run had no effect, so that the next attempt runs it again."""
    with settings.client() as kv:
        runs = _runs(kv)
        runs.repeat(_one(runs, name, key))
    print_done(settings, f"{name} {key} will run again on the next call", {"settled": True})


def _runs(kv: Any) -> Runs:
    return Runs(kv)


def _one(runs: Runs, name: str, key: str) -> Job:
    entry = runs.kv.get(marker_of(as_lock_name(name), key.encode(errors="surrogateescape")))
    if entry is not None and (job := unfinished_run(runs.kv, entry)) is not None:
        return job
    raise click.BadParameter(f"{name} has no unfinished run with the key {key}")


def _json(job: Job) -> dict[str, Any]:
    return {
        **bytes_json("name", job.name),
        **bytes_json("key", job.key),
        "state": job.state,
        "caller": job.mark.caller or None,
        "begun": job.mark.at or None,
        "by": job.mark.by or None,
        "error": job.mark.error or None,
    }
