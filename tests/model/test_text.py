"""Users' text files are UTF-8, with or without a byte order mark."""

import pytest

from swarmpy.model.text import TextError, decode_text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_utf_8_is_read(encoding):
    assert decode_text("A=é\r\n".encode(encoding), ".env") == "A=é\r\n"


@pytest.mark.parametrize(
    ("data", "line"),
    [
        ("A=1\nB=2".encode("utf-16"), 1),
        ("A=1\nB=2".encode("utf-16-le"), 1),
        ("A=1\nB=é".encode("cp1252"), 2),
        (b"\xef\xbb\xbf\n\n\xff", 3),
    ],
)
def test_anything_else_names_the_file_the_line_and_the_cause(data, line):
    with pytest.raises(TextError, match=rf"^\.env:{line}: the file is not valid UTF-8; save it as UTF-8$"):
        decode_text(data, ".env")
