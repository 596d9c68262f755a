"""A stored value that is also a word of swarmpy's own messages, or that a message has altered."""

import zlib

import pytest

from swarmpy.features.git.adapter.wording import phrases_with
from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.stacks.plan.deploy.services import file_not_found
from swarmpy.model import status_text
from swarmpy.model.choices import SCRATCH
from swarmpy.plan.access.masking import Mask


async def log_with(value):
    mask = Mask([value])
    mask.keep_wording(await phrases_with(mask.secrets))
    return BuildLog(mask)


def message(*names):
    return file_not_found("config", ", ".join(names)).message


@pytest.mark.parametrize("value", ["ound", "found", "it with"])
async def test_fixed_wording_stays_and_what_it_quotes_is_masked(value):
    log = await log_with(value)
    assert value in message()
    log.say(message(value, f"x{value}y"))
    assert zlib.decompress(log.encode()).decode() == message("***", "x***y") + "\n"


async def test_an_error_keeps_its_wording_too():
    log = await log_with("ate it")
    assert log.mask(file_not_found("config", "ate it").message) == file_not_found("config", "***").message


async def test_the_output_of_a_build_is_masked_whatever_it_says():
    log = await log_with("ound")
    log.write(message("site") + "\n")
    assert b"ound" not in zlib.decompress(log.encode())


def test_a_phrase_without_another_word_reveals_nothing():
    mask = Mask(["other"])
    mask.keep_wording(["other", " other ", ": other", "other.txt"])
    assert mask.apply_to_message("invalid: other in other.txt") == "invalid: *** in ***.txt"


async def test_advice_about_an_images_path_can_be_copied():
    log = await log_with("postgres")
    advice = SCRATCH.command("shop_db", "/var/lib/postgresql/data")
    assert log.mask(advice) == advice
    assert log.mask("postgres://app:postgres@db/postgres -ppostgres") == "***://app:***@db/*** -p***"


@pytest.mark.parametrize(
    ("secret", "text", "expected"),
    [
        ('a"b\\c', r'exec: "PW=a\"b\\c"', 'exec: "PW=***"'),
        ('it\'s "so"', repr('it\'s "so"'), "'***'"),
        ("0123456789", "cut 012345...6789, and 0123…", "cut ***...***, and ***…"),
        ("0123456789", "0123 and 6789 are too little", "0123 and 6789 are too little"),
        ("x" * 20 + "y" * 30, f"cut at '{'x' * 20}{'y' * 15}'", "cut at '***'"),
        ("first line\n  second line\n", "first line second line", "*** ***"),
        ("Zq7marked", "in /srv/Zq7marked", "in /srv/***"),
    ],
)
def test_escaped_and_shortened_values(secret, text, expected):
    assert Mask([secret]).apply(text) == expected


def test_a_masked_error_keeps_its_meaning():
    mask = Mask(["memory", "container", "source", "exit"])
    assert status_text.is_memory_kill(mask.apply_to_message("task: non-zero exit (137): out of memory"))
    assert status_text.failed_health_check(mask.apply_to_message("unhealthy container"))
    assert status_text.lacks_bind_source(mask.apply_to_message("bind source path does not exist: /a"))
