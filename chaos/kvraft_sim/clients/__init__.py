"""The clients of a simulation: imitations that misbehave on purpose, and the real client."""
