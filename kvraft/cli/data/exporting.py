"""`kvraft export`: copy the store to etcd."""

import click

from kvraft.cli.etcd import options as etcd
from kvraft.cli.ui.options import Commands, Settings
lazy from kvraft.cli.etcd import to_etcd as exporter
lazy from kvraft.migration.choices import Choices

app = Commands()


@app.client_command("export", "kvraft export --to-etcd 10.0.1.1:2379 --dry-run")
@etcd.to_etcd_option
@click.option("--dry-run", is_flag=True, help="Only report what would be copied.")
@click.option(
    "--keep-journal",
    is_flag=True,
    help="Leave the export unfinished, so that the next one copies changes.",
)
@etcd.allow_open_option
@etcd.ca_option
@etcd.cert_option
@etcd.key_option
@etcd.user_option
@etcd.password_file_option
def export(
    settings: Settings,
    *,
    to_etcd: str,
    dry_run: bool,
    keep_journal: bool,
    allow_open: bool,
    etcd_ca: str | None,
    etcd_cert: str | None,
    etcd_key: str | None,
    etcd_user: str | None,
    etcd_password_file: str | None,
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
    access = (etcd_ca, etcd_cert, etcd_key, etcd_user, etcd_password_file)
    choices = Choices(dry_run=dry_run, allow_open=allow_open, keep_journal=keep_journal)
    exporter.run(settings, etcd.EtcdOptions("--to-etcd", to_etcd, *access), choices)
