"""Shell completion: the answers to a script's requests, and the installation of the script."""

import pytest
import shellingham

from tests.support.processes.command_line import kvraft

pytestmark = pytest.mark.tier("slow")


def completed(line, instruction="bash_complete"):
    last = str(line.count(" "))
    return kvraft(_KVRAFT_COMPLETE=instruction, COMP_WORDS=line, COMP_CWORD=last)


@pytest.mark.parametrize(
    ("line", "answer"),
    [
        ("kvraft lease k", "plain,keepalive"),
        ("kvraft get k --ra", "plain,--raw"),
        ("kvraft --timeout 5 get k -o j", "plain,json"),
        ("kvraft get k --ca my", "file,my"),
        ("kvraft snapshot check back", "file,back"),
    ],
)
def test_commands_options_choices_and_files_are_completed(line, answer):
    assert completed(line).output == f"{answer}\n"


def test_the_script_of_an_earlier_release_gets_the_remedy():
    told = completed("kvraft sna", "complete_bash")

    assert (told.exit_code, told.stdout) == (1, "")
    assert "kvraft --install-completion" in told.stderr


@pytest.mark.parametrize(
    ("shell", "script", "startup"),
    [
        ("bash", ".bash_completions/kvraft.sh", ".bashrc"),
        ("zsh", ".zfunc/_kvraft", ".zshrc"),
        ("fish", ".config/fish/completions/kvraft.fish", None),
    ],
)
def test_the_installation_can_be_repeated(monkeypatch, tmp_path, shell, script, startup):
    monkeypatch.setattr(shellingham, "detect_shell", lambda: (shell, shell))
    for _ in range(2):
        assert kvraft("--install-completion", HOME=str(tmp_path)).exit_code == 0

    assert (tmp_path / script).read_text() == kvraft("--show-completion").stdout
    assert f"{shell}_complete" in (tmp_path / script).read_text()
    if startup:
        assert (tmp_path / startup).read_text().count(script.partition("/")[0]) == 1


def test_another_shell_is_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(shellingham, "detect_shell", lambda: ("tcsh", "tcsh"))
    told = kvraft("--install-completion", HOME=str(tmp_path))

    assert (told.exit_code, [*tmp_path.iterdir()]) == (1, [])
    assert "not tcsh" in told.stderr
