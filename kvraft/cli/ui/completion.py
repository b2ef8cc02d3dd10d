"""Shell completion: prints and installs click's scripts, and answers their requests."""

import os
from pathlib import Path
lazy import subprocess

import click
lazy import shellingham
lazy from click.shell_completion import CompletionItem, ShellComplete, get_completion_class

VARIABLE = "_KVRAFT_COMPLETE"
"""The environment variable with which a completion script calls `kvraft`."""


def complete(root: click.Command, instruction: str) -> None:
    """Print the completions that a script asks for, or let the shell complete a file name."""
    shell, _, action = instruction.partition("_")
    if action != "complete":
        raise click.ClickException(
            "the shell's completion script does not fit this release: run kvraft "
            "--install-completion, and start a new shell"
        )
    completer = _completer(root, shell)
    words, incomplete = completer.get_completion_args()
    items = completer.get_completions(words, incomplete) or [CompletionItem(incomplete, "file")]
    click.echo("\n".join(map(completer.format_completion, items)).encode())


def _completer(root: click.Command, shell: str) -> ShellComplete:
    completer = get_completion_class("powershell" if shell == "pwsh" else shell)
    if completer is None:
        raise click.ClickException(f"completion needs bash, zsh, fish or PowerShell, not {shell}")
    return completer(root, {}, "kvraft", VARIABLE)


def _calling_shell() -> str:
    try:
        return str(shellingham.detect_shell()[0])
    except shellingham.ShellDetectionFailure as error:
        raise click.ClickException(
            "no shell started this command: run it in the shell that needs the completion"
        ) from error


def _locations(shell: str) -> tuple[Path, tuple[Path, str] | None]:
    """Return the path of a shell's script, and the startup file and the line that load it."""
    home = Path.home()
    match shell:
        case "bash":
            script = home / ".bash_completions/kvraft.sh"
            return script, (home / ".bashrc", f"source '{script}'")
        case "zsh":
            # If compinit autoloaded the script instead, the second Tab would complete nothing.
            line = "(( $+_comps )) || { autoload -Uz compinit; compinit }; source ~/.zfunc/_kvraft"
            return home / ".zfunc/_kvraft", (home / ".zshrc", line)
        case "fish":
            return home / ".config/fish/completions/kvraft.fish", None
        case _:
            query = [shell, "-NoProfile", "-Command", "$PROFILE"]
            profile = Path(subprocess.check_output(query, text=True).strip())  # noqa: S603
            line = '. "$PSScriptRoot/kvraft-completion.ps1"'
            return profile.with_name("kvraft-completion.ps1"), (profile, line)


def _append_once(path: Path, line: bytes) -> None:
    with path.open("a+b") as file:
        file.seek(0)
        if line not in file.read().splitlines():
            file.write(b"\n" + line + b"\n")


def _install(context: click.Context, _option: click.Parameter, wanted: object) -> None:
    if not wanted or context.resilient_parsing:
        return
    shell = _calling_shell()
    text = _completer(context.command, shell).source()
    script, startup = _locations(shell)
    script.parent.mkdir(parents=True, exist_ok=True)
    script.write_text(text)
    if startup:
        _append_once(startup[0], os.fsencode(startup[1]))
    click.echo(f"{shell} completion installed in {script}; it takes effect in a new shell")
    context.exit()


def _show(context: click.Context, _option: click.Parameter, wanted: object) -> None:
    if wanted and not context.resilient_parsing:
        click.echo(_completer(context.command, _calling_shell()).source(), nl=False)
        context.exit()


install_option = click.option(
    "--install-completion",
    is_flag=True,
    expose_value=False,
    callback=_install,
    help="Install completion for the current shell.",
)
show_option = click.option(
    "--show-completion",
    is_flag=True,
    expose_value=False,
    callback=_show,
    help="Show completion for the current shell, to copy it or customize the installation.",
)
