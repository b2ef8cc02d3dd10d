"""The text form of conditions and actions. Only `syntax` needs the optional parser library."""
