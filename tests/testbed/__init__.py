"""Sandboxes, hosts, servers, waiting and counting for the suites that run real processes. See README.md."""
