"""A stored value that is also a word of swarmpy's own messages."""

import zlib

import pytest

from swarmpy.features.git.adapter.wording import phrases_with
from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.stacks.plan.deploy.services import file_not_found
from swarmpy.plan.access.masking import Mask
from swarmpy.plan.volume_lifecycle.image_volumes import describe_kept


async def log_with(value):
    mask = Mask([value])
    mask.keep_wording(await phrases_with(mask.secrets))
    return BuildLog(mask)


@pytest.mark.parametrize("value", ["rough", "declares", "and drains"])
async def test_fixed_wording_stays_and_what_it_quotes_is_masked(value):
    log = await log_with(value)
    assert value in describe_kept([])
    log.say(describe_kept([value, f"x{value}y"]))
    assert zlib.decompress(log.encode()).decode() == describe_kept(["***", "x***y"]) + "\n"


async def test_an_error_keeps_its_wording_too():
    log = await log_with("ate it")
    assert log.mask(file_not_found("config", "ate it").message) == file_not_found("config", "***").message


async def test_the_output_of_a_build_is_masked_whatever_it_says():
    log = await log_with("rough")
    log.write(describe_kept(["/data"]) + "\n")
    assert b"rough" not in zlib.decompress(log.encode())


def test_a_phrase_without_another_word_reveals_nothing():
    mask = Mask(["other"])
    mask.keep_wording(["other", " other ", ": other", "other.txt"])
    assert mask.apply_to_message("invalid: other in other.txt") == "invalid: *** in ***.txt"
