"""The Python checks. `python3 -m tests` lists them, and README.md says how to run one."""
