"""Template strings as conditions and actions: `when=t"value = {who}"`.

Each interpolation becomes a placeholder in the text, so its value is never parsed.
"""

import re
from string.templatelib import Template
from typing import Any

from kvraft_client.errors import InvalidRequest

Parameters = dict[int, Any]
"""The value of each interpolation, by the position of its placeholder in the text."""


def with_placeholders(source: Template | str) -> tuple[str, Parameters]:
    """Return the text to parse, and the values of a template's interpolations."""
    if isinstance(source, str):
        return source, {}
    text, parameters = source.strings[0], {}
    for each, following in zip(source.interpolations, source.strings[1:], strict=True):
        if each.conversion or each.format_spec:
            raise InvalidRequest(
                f"{{{each.expression}}} has a conversion or a format, but a template's values are "
                "parameters, not text: remove it, or convert the value inside the braces"
            )
        parameters[len(text)] = each.value
        # The name only appears in error messages. It must not merge with a following word.
        name = each.expression if re.fullmatch(r"[A-Za-z_]\w*", each.expression) else "parameter"
        text += f":{name}{' ' if re.match(r'\w', following) else ''}{following}"
    return text, parameters
