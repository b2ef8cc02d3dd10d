"""`python -m kvraft`: runs the `kvraft` command where its script is not installed."""

from kvraft.cli.main import main

if __name__ == "__main__":
    main()
