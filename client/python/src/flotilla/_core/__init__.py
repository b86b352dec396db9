"""The rules of the client, without input or output. `steps.py` explains how they run."""
