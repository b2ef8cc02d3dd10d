"""Template strings as conditions and actions: `when=t"value = {who}"`.

Each interpolation becomes a placeholder in the text, so its value is never parsed.
"""

import re
from string.templatelib import Template

from kvraft_client.errors import InvalidRequest

Shape = tuple[tuple[str, ...], tuple[str, ...]]
"""The literal parts of a template, and the source text of the expressions between them. A shape
holds no values, so all evaluations of a template have the same shape.
"""


def shape_of(source: Template | str) -> Shape:
    """Return the shape of a template. Plain text has one part and no expressions."""
    if isinstance(source, str):
        return (source,), ()
    expressions = []
    for each in source.interpolations:
        if each.conversion or each.format_spec:
            raise InvalidRequest(
                f"{{{each.expression}}} has a conversion or a format, but a template's values are "
                "parameters, not text: remove it, or convert the value inside the braces"
            )
        expressions.append(each.expression)
    return source.strings, tuple(expressions)


def with_placeholders(shape: Shape) -> tuple[str, tuple[int, ...]]:
    """Return the text to parse, and the position of each interpolation's placeholder in it."""
    (text, *parts), expressions = shape
    positions = []
    for expression, following in zip(expressions, parts, strict=True):
        positions.append(len(text))
        # The name only appears in error messages. It must not merge with a following word.
        name = expression if re.fullmatch(r"[A-Za-z_]\w*", expression) else "parameter"
        text += f":{name}{' ' if re.match(r'\w', following) else ''}{following}"
    return text, tuple(positions)
