"""The parts of test_grants.py: a login's connections, the objects that it may affect, the routes, and the rules."""
