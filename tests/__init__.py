"""The Python checks. Run one from the top of the repository: python3 -m tests.e2e.etcd.suites"""
