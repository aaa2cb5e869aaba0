"""The access matrix: principals, the operations with their expected outcomes, and the test."""
