"""`kvraft txn`: run a transaction."""

from typing import TYPE_CHECKING, Annotated

import typer

from kvraft.cli.data.conditional import condition_of, naming_option, note_if_earlier, print_unmet
from kvraft.cli.data.replies import operation_lines, txn_json
from kvraft.cli.ui.arguments import Fences, IdempotencyKey, Numbers, Texts, fences_in, named_values
from kvraft.cli.ui.exit_status import printing_result
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import print_json
from kvraft.formats.printable import printable
from kvraft_client._results.keys import TxnResult

if TYPE_CHECKING:
    from kvraft_client._text.named_values import Values
    from kvraft_client.operations import Operation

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
Condition = Annotated[
    list[str],
    typer.Option(
        "--if",
        help='Condition with explicit keys, such as \'value("a") > 5 and not exists("b")\'. If '
        "repeated, all conditions must be true.",
        metavar="CONDITION",
    ),
]
Then = Annotated[list[str], typer.Option("--then", help=_HELP, metavar="OPERATION")]
Else = Annotated[
    list[str],
    typer.Option(
        "--else",
        help="Operation to run if the condition is false; see --then.",
        metavar="OPERATION",
    ),
]

app = Commands()


@app.client_command(
    "txn",
    'kvraft txn --if \'value("seat/14C") = "free"\' '
    "--then 'put seat/14C alice' --then \"update sold 'value += 1'\" --else 'get seat/14C'",
)
def txn(
    settings: Settings,
    *,
    condition: Condition = [],  # noqa: B006 - typer needs a list as the default
    text: Texts = [],  # noqa: B006
    number: Numbers = [],  # noqa: B006
    then: Then = [],  # noqa: B006
    otherwise: Else = [],  # noqa: B006
    fence: Fences = [],  # noqa: B006 - typer needs a list as the default
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Run several operations atomically: --then if the condition is true, else --else.

    Exit status 2 if the condition was false, even if --else was applied.
    """
    if not then and not otherwise:
        raise typer.BadParameter("give --then OPERATION or --else OPERATION")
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
        raise typer.Exit(2)


def _print_results(result: TxnResult, texts: list[str]) -> None:
    word = "then" if result else "else"
    if result.results_omitted:
        kept = f"the results were too large to store; read the keys at revision {result.revision}"
        typer.echo(f"{word}: already applied; {kept}")
        return
    for text, each in zip(texts, result.results, strict=True):
        typer.echo(f"{word}: {printable(text)}")
        for line in operation_lines(each):
            typer.echo(f"  {line}")


def _parsed(texts: list[str], option: str, values: Values) -> list[Operation]:
    from kvraft.cli.data.operation_text import parse_operation  # noqa: PLC0415 - loads gRPC

    with naming_option(option):
        return [parse_operation(text, values, FORMS) for text in texts]
