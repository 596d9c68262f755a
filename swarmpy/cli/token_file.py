"""The `--token-file` flag, which keeps a token out of the process list and the shell's history."""

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.model.text import decode_text

MAX_TOKEN_LENGTH = 1024


def read_token_file(path: str) -> str:
    """Return the first line of a file, or of stdin for "-". Raises CommandError."""
    try:
        with open(0 if path == "-" else path, "rb", closefd=path != "-") as file:
            return decode_text(file.readline(MAX_TOKEN_LENGTH), "--token-file").strip()
    except OSError as error:
        raise CommandError(f'cannot read --token-file "{path}": {error.strerror}') from None
