"""The scenarios of the suite `bucket`."""
