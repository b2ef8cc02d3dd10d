"""`Runs.list` and `kvraft runs` read the unfinished runs, and no stored results."""

import pytest

from kvraft.api.native import backlog
from kvraft.v1 import backlog_pb2
from kvraft_client._sync import paging
from kvraft_client._wire.rpc import LIST_RUNS
from kvraft_client.idempotency import Runs
from tests.support.client.run_records import UNFINISHED, store_runs
from tests.support.processes.command_line import kvraft

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def scanned(kv, monkeypatch):
    """The keys that listings of keys have downloaded. The store has runs in every state."""
    monkeypatch.setattr(backlog, "PAGE_MAX", 2)
    keys, entry_from = [], paging.entry_from
    monkeypatch.setattr(paging, "entry_from", lambda *it: keys.append(it[0].key) or entry_from(*it))
    with kv.lock("charge") as lock:
        store_runs(kv, lock.token)
        yield keys


def test_a_listing_downloads_no_result(kv, scanned):
    jobs = [*Runs(kv).list("charge")]
    assert [(job.key, job.state) for job in jobs] == UNFINISHED
    assert [job.marker for job in jobs] == [kv.get(job.marker.key) for job in jobs]
    assert [job.name for job in Runs(kv).list()] == [b"charge"] * 4 + [b"mail"]
    assert scanned == []


def test_the_node_lists_runs_in_progress_only_on_request(kv, scanned):
    request = backlog_pb2.ListRunsRequest(ranges=[{}], after=b"kvraft/once/charge/c")
    page = kv._caller.call(LIST_RUNS, request).result
    assert [each.entry.key[-1:] for each in page.runs] == [b"f", b"a"]
    assert not page.includes_running


@pytest.mark.parametrize("new_pages", [0, 1])
def test_a_listing_continues_on_a_node_that_omits_runs_in_progress(
    kv, scanned, monkeypatch, new_pages
):
    call, pages = kv._caller.call, []

    def call_older_node(method, request, **options):
        if method is LIST_RUNS:
            request.include_running = len(pages) < new_pages
            pages.append(request)
        return call(method, request, **options)

    monkeypatch.setattr(kv._caller, "call", call_older_node)
    assert [(job.key, job.state) for job in Runs(kv).list("charge")] == UNFINISHED
    assert len(scanned) == (7, 4)[new_pages]


def test_resolving_a_run_reads_only_its_record(kv, scanned):
    assert kvraft("runs", "settle", "charge", "b/1").exit_code == 0
    assert kvraft("runs", "repeat", "charge", "c").exit_code == 0
    assert "still running" in kvraft("runs", "repeat", "charge", "e").stderr
    for key in ("a", "b/1", "c", "absent"):
        assert "no unfinished run" in kvraft("runs", "repeat", "charge", key).stderr
    assert [job.key for job in Runs(kv).list("charge")] == [b"e", b"f"]
    assert scanned == []


def test_resolving_a_run_ignores_a_job_whose_name_is_longer(kv):
    kv.put("kvraft/once/beat/poll/a", '{"state": "failed", "token": 1}')
    assert "no unfinished run" in kvraft("runs", "settle", "beat", "a").stderr
    assert kvraft("runs", "settle", "beat/poll", "a").exit_code == 0
