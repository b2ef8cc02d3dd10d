"""Converts the operands of conditions and actions."""
