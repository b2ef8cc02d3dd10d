"""The last release's client tests that do not pass with this code, each with its cause.

In `CORRECTED`, `RACING` and `WITHOUT_SUBJECT`, a key names a row of the changelog's upgrade table
by a phrase from its column "Who is affected". tests/test_upgrade_table.py checks the phrases.
After a release, empty these three, `OF_INTERNALS` and `OF_THE_INTERPRETER`.
"""

CORRECTED = {
    "Conditions on absent keys": (
        "*::test_a_revision_of_zero_does_not_mean_absent*",
        "*::test_a_version_of_0_is_no_absent_key",
    ),
    "as a truth value": (
        "*::test_using_a_lock_object_as_a_boolean_is_warned_of",
        "*::test_using_an_election_without_a_campaign_as_a_boolean_is_warned_of",
        "*::test_using_an_unchecked_job_as_a_boolean_is_warned_of",
        "*::test_an_ended_lease_is_not_true",
        "*::test_what_reads_like_a_yes_and_is_none_says_what_to_ask*",
        "*::test_a_modify_that_wrote_nothing_is_no_yes",
        "*::test_that_a_lock_is_lost_is_asked_of_the_event",
        "*::test_tasks_hear_of_an_event_that_is_not_set_too",
    ),
    "`@idempotent` functions": (
        "*::test_a_model_is_returned_as_the_annotation_says",
        "*::test_the_first_answer_is_the_same_as_the_later_ones*-answer5?",
        "*::test_a_function_annotated_with_a_model_may_return_json?result*",
        "*::test_only_the_return_annotation_must_resolve",
        "*::test_the_answer_of_an_operator_takes_the_same_form?list-*",
        "*::test_the_json_form_may_convert_what_it_does_not_lose",
        "*::test_the_json_form_stays_until_the_annotated_type_is_requested?[dlt]*",
        "*::test_the_log_says_once_that_models_come_back_as_dictionaries?None-*",
    ),
    "All nodes, programs": ("*::test_a_connection_that_older_grpc_gives_up_is_explained",),
    "`kvraft once --per`": ("*::test_the_default_zone_is_utc_whatever_the_machine_has",),
    "Programs with nodes before": (
        "*::test_an_error_that_was_not_applied_never_reads_as_unknown*-0.3-*",
        "*::test_an_unanswered_acquire_says_that_the_lock_is_not_held*-0.3?",
        "*::test_each_request_may_reach_an_older_node*old*old*",
        "*::test_each_request_may_reach_an_older_node?new old new?",
    ),
    "former module paths": ("*::test_copied_recipes_work?0.[67]-*",),
    'documented as "Internal:"': (
        "*::test_a_block_without_a_write_reports_a_loss_only_on_request",
        "*::test_a_lock_is_not_held_while_another_thread_reports_the_loss_of_its_lease",
        "*::test_several_locks_can_share_a_lease_that_outlives_them",
        "*::test_a_coroutine_that_waits_for_the_event_loop_does_not_start*",
        "*::test_a_claim_that_cannot_start_is_left_to_another_process",
        "*::test_the_members_that_earlier_releases_made_public_still_work*",
    ),
    "pickled results": (
        "*::test_a_status_that_was_stored_before_has_neither",
        "*::test_pickles_of_earlier_releases_*",
    ),
    "replay strings": ("*::test_a_released_replay_omits_the_cleanup_*",),
    "without a true answer": ("*::test_numbers_are_not_compared_as_text_in_silence*",),
    "Blocks of a lock": (
        "*::test_a_block_whose_lock_was_lost_raises_at_its_end",
        "*::test_a_block_whose_lease_was_lost_raises_at_its_end",
        "*::test_the_warning_about_a_lost_leadership_gives_advice_for_elections",
        "*::test_a_place_under_another_lease_than_the_one_it_keeps_is_not_used",
        "*::test_a_lease_of_a_recreated_cluster_is_not_confused_with_a_new_one",
        "*::test_partitions_are_even_after_two_rounds*",
    ),
    "`fence=None`": (
        "*::test_an_empty_list_of_locks_as_fence_is_warned_of*",
        "*::test_the_warning_for_an_empty_fence_can_be_an_error_before_the_write*",
        "*::test_an_empty_fence_is_reported_beside_the_lock*",
        "*::test_a_wrong_program_is_convicted_*unfenced_write-*",
        "*::test_a_wrong_program_is_convicted_*lock_of_the_setup-*",
        "*::test_the_wrong_form_is_found_*paused_leader_writes_after_the_handover-*",
        "*_fenced_row.py::*::test_wrong_arguments_are_refused_before_any_statement",
    ),
    "read an omitted": ("*::test_a_value_that_was_left_out_equals_nothing",),
    "`cas(expect=entry)`": (
        "*::test_overwriting_an_expiring_key_makes_it_permanent_without_keep_lease?options0?",
    ),
    "Watches without": (
        "*_watch.py::test_the_bookmark_is_the_revision_to_resume_from",
        "*_watch_in_time.py::test_an_outage_does_not_extend_the_timeout",
    ),
    "Calls that gave a warning": (
        "*::test_a_json_pointer_has_no_brackets",
        "*::test_a_prefix_is_no_pattern*",
        "*::test_a_switch_that_is_no_bool_says_what_it_means*",
        "*::test_a_watch_of_nothing_says_so",
        "*::test_the_timeout_of_a_lock_is_not_how_long_it_waits",
        "*::test_writes_of_a_transaction_that_nobody_entered_are_not_lost_in_silence",
        "*::test_a_transaction_does_not_commit_reads_of_a_recreated_cluster",
    ),
    "without `orelse`": ("*::test_operations_in_a_result_are_applied_and_*_queue?",),
    "`kv.transaction(idempotency_key=)`": (
        "*::test_a_block_with_an_idempotency_key_is_applied_once",
        "*::test_a_transaction_that_is_committed_again_says_so",
        "*::test_a_block_whose_key_*_is_abandoned",
        "*::test_only_a_committed_block_is_reported_as_a_reused_key",
        "*::test_a_repeated_transaction_with_an_idempotency_key_commits_exactly_once",
    ),
    "`@idempotent` keys": (
        "*::test_a_key_that_lists_fields_gets_a_warning*",
        "*::test_a_key_that_prints_a_set_gets_a_warning",
        "*::test_a_plain_key_and_its_text_are_one_key*None*",
        "*::test_dataclasses_need_no_pydantic",
    ),
    "has gained a field": (
        "*::test_a_new_parameter_may_be_passed_with_its_default*of 0.4.0?",
        "*::test_new_variadic_parameters_must_be_empty*of 0.4.0?",
        "*::test_the_former_default_can_be_passed_explicitly*of 0.4.0?",
        "*::test_a_nested_model_may_gain_a_field*of 0.4.0?",
        "*::test_fields_with_factories_aliases_and_computed_values*of 0.4.0?",
        "*::test_a_model_in_a_key_with_its_own_text_may_gain_a_field*of 0.4.0?",
        "*::test_a_new_secret_field_is_compared_by_its_value*of 0.4.0?",
        "*::test_a_default_that_*_converts*of 0.4.0?",
        "*::test_*a_record_without_names*",
        "*::test_two_classes_with_the_same_name*",
    ),
    "Middleware with wrong settings": ("*::test_the_middleware_needs_exactly_the_grants_*",),
}
"""Patterns of the tests that must fail, by the row that explains the new result."""

RACING = {
    "announce a key": (
        "tests/unit/client/test_client_announcing.py::test_a_key_that_was_lost_is_announced_again",
    ),
}
"""These tests do not run. They expect a state that the client now repairs at once, so either result
is possible.
"""

WITHOUT_SUBJECT = {
    "All nodes, programs": (
        "tests/integration/client/test_client_import.py::test_a_protobuf_that_warns_of_older_code",
    ),
    "former module paths": (
        "tests/integration/client/test_client_released.py",
        "tests/unit/client/test_client_released_paths.py",
    ),
    'documented as "Internal:"': (
        "tests/unit/client/test_client_lock_option.py::test_other_objects_are_refused",
    ),
    "has gained a field": (
        "tests/frameworks/in_memory/test_idempotency_deployments.py::test_a_second_deployment_",
    ),
}
"""These tests do not run. They need deleted code or an older protobuf. Their failures would take
minutes, or depend on the installed packages or on the time of a garbage collection.
"""

OF_INTERNALS = {
    "*::test_only_a_commit_of_more_than_256_clauses_uses_digests": "It reads a commit's clauses.",
    "*::test_ctrl_c_during_the_release_leaves_no_place": "It expects a release to call `drop`.",
    "*::test_an_error_inside_the_package_is_shown_as_itself": "It patches the package's loader.",
    "*::test_missing_grants_are_logged_at_a_bounded_rate*": "It reads undocumented constants.",
    "*::test_a_machine_that_cannot_start_the_command_*": "It expects the wording of a message.",
}
"""Patterns of the tests that must fail only because they depend on an undocumented detail, which
`public_tests.py` cannot recognize by its name. They need no row.
"""

OF_THE_INTERPRETER = (
    # On Python 3.15, its profile function also raises where no signal handler can run.
    "tests/exhaustive/client/test_client_interrupted.py::test_later_leases_are_renewed_",
    # It deletes `os.memfd_create`, which some builds of Python lack.
    "tests/unit/client/test_client_pem.py::test_without_files_in_memory_",
)
"""These tests do not run, because they assume too much about Python. They need no row, and this
code's own tests include their corrected versions.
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
