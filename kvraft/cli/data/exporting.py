"""`kvraft export`: copy the store to etcd."""

from typing import Annotated

import typer

from kvraft.cli.data.migration import options as etcd
from kvraft.cli.ui.options import Commands, Settings

DryRun = Annotated[bool, typer.Option("--dry-run", help="Only report what would be copied.")]
KeepJournal = Annotated[
    bool,
    typer.Option(
        "--keep-journal", help="Leave the export unfinished, so that the next one copies changes."
    ),
]

app = Commands()


@app.client_command("export", "kvraft export --to-etcd 10.0.1.1:2379 --dry-run")
def export(
    settings: Settings,
    *,
    to_etcd: etcd.ToEtcd,
    dry_run: DryRun = False,
    keep_journal: KeepJournal = False,
    allow_open: etcd.AllowOpen = False,
    etcd_ca: etcd.Ca = None,
    etcd_cert: etcd.Cert = None,
    etcd_key: etcd.Key = None,
    etcd_user: etcd.User = None,
    etcd_password_file: etcd.PasswordFile = None,
) -> None:
    """Copy keys, leases, roles and users to an empty etcd.

    The command reads one revision, and verifies every key. It lists the objects that etcd cannot
    store, such as kvraft's locks and guards, and prints the number by which `etcdutl` must raise
    etcd's revision.

    The keys keep their order of creation. etcd cannot take their versions, nor their order of
    modification.

    Stop the programs that write to kvraft first. After an interruption, run the command again. The
    exit status is 2 if etcd has other keys, or if kvraft requires logins and etcd does not.

    To shorten the outage, export with --keep-journal while kvraft is in use. The final export then
    copies only the changes and deletions.

    To export keys to a file, use `kvraft list -o json`.
    """
    from kvraft.cli.data.migration import to_etcd as command  # noqa: PLC0415 - loads etcd's API

    access = (etcd_ca, etcd_cert, etcd_key, etcd_user, etcd_password_file)
    choices = etcd.Choices(dry_run=dry_run, allow_open=allow_open, keep_journal=keep_journal)
    command.run(settings, etcd.EtcdOptions("--to-etcd", to_etcd, *access), choices)
