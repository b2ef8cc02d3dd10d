"""The booking service of the guide on modelling data."""

from types import ModuleType

from tests.harness.paths import ROOT

EXAMPLE = ROOT / "docs/examples/box_office.py"


def box_office(*, checks_hold=True):
    """Return the service as a new module, if desired without the payment's check of the hold."""
    source, module = EXAMPLE.read_text(), ModuleType("box_office")
    if not checks_hold:
        before, after = source.split("if load(Order, held) != order:")
        source = f"{before}if False:{after}"
    exec(compile(source, EXAMPLE, "exec"), vars(module))
    return module
