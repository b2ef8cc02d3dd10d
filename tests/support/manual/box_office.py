"""The ticket shop of the guide on modelling data."""

from types import ModuleType

from tests.harness.paths import ROOT

EXAMPLE = ROOT / "docs/examples/box_office.py"


def box_office(*, checks_state=True):
    """Return the shop as a new module, if desired with an expiry that ignores the order's state."""
    source, module = EXAMPLE.read_text(), ModuleType("box_office")
    if not checks_state:
        before, after = source.split('if order is not None and order.state == "held":')
        source = f"{before}if order is not None:{after}"
    exec(compile(source, EXAMPLE, "exec"), vars(module))
    return module
