"""Access control at the receiving node: credentials, passwords and the audit log."""
