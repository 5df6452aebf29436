"""Servers, clients and scenarios for the tests of connections."""
