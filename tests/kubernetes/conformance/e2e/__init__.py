"""Runs the end-to-end tests of Kubernetes against a cluster in namespaces of this machine."""
