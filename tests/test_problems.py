"""The table of refusals and warnings, and their encoding."""

import ast
from string import Formatter

import pytest

from kvraft.problems import Code, Problem
from tests.harness.paths import ROOT


def placeholders(code: Code) -> set[str]:
    return {name for _, name, _, _ in Formatter().parse(code.fact + code.advice) if name}


def codes_in(node: ast.AST) -> set[Code]:
    return {
        Code[each.attr]
        for each in ast.walk(node)
        if isinstance(each, ast.Attribute) and ast.unparse(each.value) == "Code"
    }


def uses():
    """Yield each code that the server gives to `of`, with the names of the arguments."""
    for path in (ROOT / "kvraft").rglob("*.py"):
        source = path.read_text()
        if ".of(" not in source:
            continue
        variable: set[Code] = set()  # what was assigned to `code` since its last use
        nodes = [it for it in ast.walk(ast.parse(source)) if isinstance(it, ast.Assign | ast.Call)]
        for node in sorted(nodes, key=lambda it: it.lineno):
            match node:
                case ast.Assign(targets=[ast.Name("code")]):
                    variable |= codes_in(node)
                case ast.Call(func=ast.Attribute(ast.Name("code"), "of")):
                    yield from ((code, {it.arg for it in node.keywords}) for code in variable)
                    variable = set()
                case ast.Call(func=ast.Attribute(given, "of")):
                    for code in codes_in(given):
                        yield code, {it.arg for it in node.keywords}


@pytest.mark.tier("slow")
def test_every_code_is_used_and_is_always_given_exactly_its_placeholders():
    """A type checker cannot see a missing one, which would stop the node as it reports a fault."""
    found = [*uses()]

    assert [(code, names) for code, names in found if names != placeholders(code)] == []
    assert {code for code, _ in found} == set(Code)


def test_every_problem_survives_its_encoding():
    for code in Code:
        problem = code.of(**dict.fromkeys(placeholders(code), "a {b} \x1f\0 ä"))
        assert Problem.decode(problem.encode().decode()) == problem
        assert problem.fields.keys() == placeholders(code) - {"detail"}


def test_a_code_of_a_newer_version_keeps_its_text_and_fields():
    read = Problem.decode("NEWER\x1fit failed\x1ftry again\x1fnode\x1fn1")

    assert read == Problem(Code.UNSPECIFIED, "it failed", "try again", {"node": "n1"})


@pytest.mark.parametrize("text", ["", "REMOVED", "REMOVED\x1fcut short"])
def test_a_text_without_all_parts_has_no_code(text):
    assert Problem.decode(text).code is Code.UNSPECIFIED
