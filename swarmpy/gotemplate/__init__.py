"""Go's text/template language, for service specs, templated secrets and configs, and --format.

The package is pure and uses only the standard library. Values are JSON-like; a dict stands for both a struct
and a map. Callers choose the functions: `spec_functions` or `format_functions`, which both extend `builtin`.

Differences from Go: `printf` fails where Go prints a marker such as `%!d(string=a)`; an integer with a
leading zero is decimal (write `0o17` for octal); there are no complex numbers and no `call` function.
"""
