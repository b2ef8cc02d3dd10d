"""`kvraft txn`: run a transaction."""

from collections.abc import Sequence

import click
from click.exceptions import Exit

from kvraft.cli.data.conditional import condition_of, naming_option, note_if_earlier, print_unmet
from kvraft.cli.data.replies import operation_lines, txn_json
from kvraft.cli.ui.arguments import (
    fences_in,
    fences_option,
    idempotency_key_option,
    named_values,
    numbers_option,
    texts_option,
)
from kvraft.cli.ui.exit_status import printing_result
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import print_json
from kvraft.formats.printable import printable
from kvraft_client._text.named_values import Values
lazy from kvraft.cli.data.operation_text import parse_operation
lazy from kvraft_client._results.writes import TxnResult
lazy from kvraft_client.operations import Operation

FORMS = (
    "get KEY",
    "list PREFIX",
    "list-range START END",
    "put KEY VALUE [--ttl TIME | --lease ID | --keep-lease]",
    "delete KEY",
    "delete-prefix PREFIX",
    "delete-range START END",
    "update KEY ACTION... [--ttl TIME | --lease ID | --detach]",
)
_HELP = (
    f"Operation to run if the condition is true, quoted as one argument: {', '.join(FORMS)}. May "
    "be repeated."
)

app = Commands()


@app.client_command(
    "txn",
    'kvraft txn --if \'value("seat/14C") = "free"\' '
    "--then 'put seat/14C alice' --then \"update sold 'value += 1'\" --else 'get seat/14C'",
)
@click.option(
    "--if",
    "condition",
    multiple=True,
    metavar="CONDITION",
    help='Condition with explicit keys, such as \'value("a") > 5 and not exists("b")\'. If '
    "repeated, all conditions must be true.",
)
@texts_option
@numbers_option
@click.option("--then", multiple=True, metavar="OPERATION", help=_HELP)
@click.option(
    "--else",
    "otherwise",
    multiple=True,
    metavar="OPERATION",
    help="Operation to run if the condition is false; see --then.",
)
@fences_option
@idempotency_key_option
def txn(
    settings: Settings,
    *,
    condition: tuple[str, ...],
    text: tuple[str, ...],
    number: tuple[str, ...],
    then: tuple[str, ...],
    otherwise: tuple[str, ...],
    fence: tuple[str, ...],
    idempotency_key: str | None,
) -> None:
    """Run several operations atomically: --then if the condition is true, else --else.

    Exit status 2 if the condition was false, even if --else was applied.
    """
    if not then and not otherwise:
        raise click.BadParameter("give --then OPERATION or --else OPERATION")
    with named_values(text, number) as values:
        when = condition_of(condition, values=values)
        branches = [_parsed(then, "--then", values), _parsed(otherwise, "--else", values)]
    with settings.client() as kv:
        result = kv.txn(
            when=when,
            then=branches[0],
            orelse=branches[1],
            fence=fences_in(fence),
            idempotency_key=idempotency_key,
        )
    done = "--then" if result.succeeded else "the condition was false, so --else"
    with printing_result(f"{done} was applied"):
        if settings.as_json:
            print_json(txn_json(result, when))
        else:
            if result.unmet is not None:
                print_unmet(result.unmet, when, None)
            _print_results(result, then if result else otherwise)
    note_if_earlier(result)
    if not result.succeeded:
        raise Exit(2)


def _print_results(result: TxnResult, texts: Sequence[str]) -> None:
    word = "then" if result else "else"
    if result.results_omitted:
        kept = f"the results were too large to store; read the keys at revision {result.revision}"
        click.echo(f"{word}: already applied; {kept}")
        return
    for text, each in zip(texts, result.results, strict=True):
        click.echo(f"{word}: {printable(text)}")
        for line in operation_lines(each):
            click.echo(f"  {line}")


def _parsed(texts: Sequence[str], option: str, values: Values) -> list[Operation]:
    with naming_option(option):
        return [parse_operation(text, values, FORMS) for text in texts]
