"""The last release's client tests that do not pass with this code, each with its cause.

In `CORRECTED`, `RACING` and `WITHOUT_SUBJECT`, a key names one of the changelog's upgrade steps by
a phrase from that step, and its value is a tuple of tests. tests/manual/test_upgrade_table.py
checks the phrases. After a release, empty these three, `OF_INTERNALS` and `OF_THE_IMPLEMENTATION`.
The paths are those of the last release.
"""

CORRECTED = {}
"""Patterns of the tests that must fail, such as `*::test_name*`, by the step that explains why."""

RACING = {}
"""These tests do not run. They expect a state that the client now changes at once, so either result
is possible.
"""

WITHOUT_SUBJECT = {}
"""These tests do not run, because they need deleted code or an older library."""

OF_INTERNALS = {
    **{
        f"*::test_a_nested_prefix_is_refused*-{kind}*": "a refusal of keys that cannot overlap"
        for kind in ("Accounts", "Partitions", "Queue", "Quota", "Seats", "TokenPool")
    },
    "*::test_recipes_of_different_kinds_do_not_share_a_prefix": "the wording of the refusal",
    "*::test_a_bounded_search_says_whether_it_was_complete": "the wording of `str(search)`",
    "*::test_a_model_that_does_not_read_what_it_writes_is_not_kept": "a wider stored form",
    "*::test_many_delayed_items_are_listed_rarely": "the number of small requests in a poll",
}
"""Patterns of the tests that must fail only because they depend on an undocumented detail, which
`public_tests.py` cannot recognize by its name. Each has a reason, and needs no upgrade step.
"""

OF_THE_IMPLEMENTATION = (
    # A client now loads its modules when it is created, and these tests expect them to load later.
    "tests/integration/client/test_client_import.py::test_reads_and_writes_load_no_classes",
    "tests/integration/client/test_client_import.py::test_a_forked_child_can_use_a_module",
    # These tests wait for internal functions of grpcio's stream, which the socket does not call.
    "tests/integration/client/test_client_nested.py::test_a_nested_write_is_possible_before",
    # These tests expect one connection to a node, and `Client` now has up to two.
    "tests/exhaustive/client/test_client_shared_address.py::test_a_connection_is_kept_while",
    "tests/unit/client/test_client_silent_connection.py::test_a_connection_that_drops_all_data",
)
"""These tests do not run, because they observe how the client works, and may hang or pass randomly
now. No call's result differs, so they need no upgrade step. This code has their adapted versions.
"""

OF_THE_REPOSITORY = (
    "tests/frameworks/in_memory/test_operator_commands.py",
    "tests/unit/client/test_client_outline.py",
    "tests/unit/client/test_public_docstrings.py",
    "tests/unit/client/test_client_copied_recipes.py::test_recipes_import_only_public_names",
    "tests/integration/client/test_client_import.py::test_the_package_knows_its_release",
    "tests/integration/client/test_client_import.py::test_the_package_loads_no_more_modules",
)
"""These tests do not run. They check the source's layout, version, manual or number of modules, or
call the CLI's internal functions. No program depends on these.
"""
