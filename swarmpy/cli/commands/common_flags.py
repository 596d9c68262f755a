"""The flags that the commands of several groups share."""

from swarmpy.cli.parser.definitions import Flag
from swarmpy.cli.parser.values import BOOL, FILTER, STRING

DETACH = Flag("detach", BOOL, "Exit immediately instead of waiting for the service to converge", short="d")
QUIET = Flag("quiet", BOOL, "Suppress progress output", short="q")
FILTERS = Flag("filter", FILTER, "Filter output based on conditions provided (KEY=VALUE)", short="f")
QUIET_IDS = Flag("quiet", BOOL, "Only display IDs", short="q")
FORMAT = Flag("format", STRING, "Format output: 'table', 'table TEMPLATE', 'json', or a Go template")
INSPECT_FLAGS = (
    Flag("format", STRING, "Format output: 'json', or a Go template", short="f"),
    Flag("pretty", BOOL, "Print the information in a human friendly format"),
)
PS_FLAGS = (
    FILTERS,
    Flag("format", STRING, "Pretty-print tasks: 'table', 'table TEMPLATE', 'json', or a Go template"),
    Flag("no-resolve", BOOL, "Do not map IDs to Names"),
    Flag("no-trunc", BOOL, "Do not truncate output"),
    Flag("quiet", BOOL, "Only display task IDs", short="q"),
)
