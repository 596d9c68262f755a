"""Host setup: installing the service and checking the host's requirements.

`installation` and `checks` are pure functions. `probe` reads the host's state and `changes` modifies it. The
package uses only the standard library, because the CLI imports it.
"""
