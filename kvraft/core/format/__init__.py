"""Commands, results and conditions: their types, limits and binary encoding."""
