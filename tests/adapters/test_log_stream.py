import os

from swarmpy.adapters.log_stream import MAX_BACKLOG, LogStream


def test_a_hung_output_blocks_nobody_and_later_gets_the_backlog_in_order():
    reader, writer = os.pipe()
    stream = LogStream(writer)
    lines = ["x" * (1 << 21) + "\n", *(f"{number}\n" for number in range(MAX_BACKLOG + 6))]
    for line in lines:
        stream.write(line)
    with open(reader) as output, open(writer, "w"):
        assert [output.readline() for _ in range(MAX_BACKLOG)] == lines[:MAX_BACKLOG]
        assert output.readline() == "log lines dropped while the output hung: count=7\n"
        stream.write("again\n")
        assert output.readline() == "again\n"
