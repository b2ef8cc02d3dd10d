"""Every file of text that the product reads, as editors and other systems save it."""

import pytest

from kvraft.config import load as load_settings
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.events import load as load_history
from kvraft_chaos.history.run_directory import Marks, load_marks
from kvraft_chaos.nemesis.plan import read_plan, write_plan
from kvraft_chaos.nemesis.random_plans import make_plan

FORMS = {
    "a mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "no last newline": lambda text: text.rstrip("\n").encode(),
    "blank lines at the end": lambda text: (text + "\n  \n\n").encode(),
    "lines of Windows": lambda text: text.replace("\n", "\r\n").encode(),
}


def history(file):
    with Recorder(file) as recorder:
        recorder.record(0, "invoke", "put", key="séat", value={"value": "free"})
        recorder.record(0, "ok", "put", key="séat", value={"mod_revision": 5})


def marks(file):
    with Marks(file) as written:
        written.add("phase", "setup", detail="séat")
        written.add("phase", "faults")


def plan(file):
    write_plan(make_plan("register", ["kill"], 12_000, 7, nodes=("n1", "n2", "n3")), file)


def settings(file):
    peers = "n1=séat:1,n2=b:2,n3=c:3"
    file.write_text(f'name = "n1"\ndata_dir = "d"\npeers = "{peers}"\n', encoding="utf-8")


def settings_of(file):
    return load_settings(["--config", str(file)], {})


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("write", "read"),
    [
        (history, load_history),
        (marks, load_marks),
        (plan, read_plan),
        (settings, settings_of),
    ],
    ids=["history", "marks", "plan", "settings"],
)
def test_a_file_may_be_saved_in_another_form(tmp_path, write, read, form):
    file = tmp_path / "file"
    write(file)
    meant = read(file)
    file.write_bytes(FORMS[form](file.read_text(encoding="utf-8")))

    assert read(file) == meant
