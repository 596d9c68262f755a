"""Which images and build cache a node takes for swarmpy's, and in which order it removes them."""

import random

import pytest
from msgspec.structs import replace

from swarmpy.features.disks.plan import ledger as books
from swarmpy.features.disks.plan.ledger import CacheRecord, EngineImage, Ledger
from swarmpy.features.disks.plan.needs import image_key
from swarmpy.model.images import engine_tag


def image(letter: str, *tags: str, **fields) -> EngineImage:
    return EngineImage(id=f"sha256:{letter * 64}", tags=tags, **fields)


def pulled(*images: EngineImage) -> Ledger:
    ledger = Ledger()
    for item in images:
        ledger = books.with_pull(ledger, [], item.name, item.id)
    return ledger


def removable(ledger: Ledger, *present: EngineImage, needed: tuple[str, ...] = ()) -> str:
    return "".join(
        item.id[-1] for item in books.removable_images(ledger, present, set(map(image_key, needed)))
    )


def test_the_least_recently_used_goes_first() -> None:
    a, b, c = (
        image("a", "app:1"),
        image("b", digests=(f"app@sha256:{'1' * 64}",)),
        image("c", engine_tag("2" * 64)),
    )
    ledger = pulled(a, b)
    for now, key in enumerate(["app:1", "2" * 64, "1" * 64, "app:1"], 1):
        ledger = books.with_uses(ledger, now, [key])
    assert removable(ledger, a, b, c) == "cba"


@pytest.mark.parametrize(
    "reference", ["docker.io/library/app", f"x:1@sha256:{'1' * 64}", f"sha256:{'a' * 64}", "a" * 12]
)
def test_a_needed_image_stays_under_any_of_its_names(reference: str) -> None:
    a = image("a", "app:latest", digests=(f"app@sha256:{'1' * 64}",))
    assert (removable(pulled(a), a), removable(pulled(a), a, needed=(reference,))) == ("a", "")


def test_a_users_tag_or_container_keeps_an_image() -> None:
    a, pushed = image("a", "app:1"), image("b", engine_tag("2" * 64), "mine:1")
    for present in (replace(a, tags=("app:1", "mine:1")), replace(a, in_use=True), pushed):
        assert removable(pulled(a), present) == ""


def test_a_pull_takes_neither_a_users_image_nor_a_users_tag() -> None:
    old, new = image("a", "app:latest"), image("b", "app:latest")
    assert books.with_pull(Ledger(), [old], "app", old.id) == Ledger()
    ledger = books.with_pull(Ledger(), [old], "app", new.id)
    assert removable(ledger, replace(old, tags=()), new) == ""
    assert removable(ledger, replace(new, tags=())) == "b"


def test_an_image_that_was_removed_and_pulled_again_by_a_user_is_the_users() -> None:
    a = image("a", "app:1")
    assert removable(books.without_missing(pulled(a), pulled(a), []), a) == ""
    assert removable(books.without_missing(pulled(a), Ledger(), []), a) == "a", "pulled during the listing"


def test_builds_go_child_first_and_the_last_one_stays() -> None:
    step = image("1", parent=image("0").id, size=30)
    present = [image("0", size=10), step, image("a", "app:1", parent=step.id, size=35), image("b", "app:2")]
    ledger = books.with_build(Ledger(), 1, [step.id, present[2].id], {"app:1": present[2].id})
    assert removable(ledger, *present) == ""
    ledger = books.with_build(ledger, 2, [present[3].id], {"app:2": present[3].id})
    assert [(item.id[-1], item.size) for item in books.removable_images(ledger, present, set())] == [
        ("a", 5),
        ("1", 20),
    ]
    assert removable(ledger, *present, image("c", "mine:1", parent=step.id)) == "a"


def test_only_cache_that_no_user_has_written_or_used_is_removable() -> None:
    users, own = CacheRecord(id="u", created_at=1, used_at=11), CacheRecord(id="o", created_at=11, used_at=12)
    ledger = books.with_cache(Ledger(), 10, [users, own], alone=True)
    assert books.removable_cache(ledger, [users, own]) == [own]
    reused = replace(own, used_at=15)
    assert books.removable_cache(books.with_cache(ledger, 20, [reused], alone=True), [reused]) == []
    assert books.removable_cache(books.with_cache(ledger, 14, [reused], alone=True), [reused]) == [reused]
    assert books.with_cache(Ledger(), 10, [own], alone=False) == Ledger()
    assert books.with_cache(Ledger(), 10, [own, replace(users, in_use=True)], alone=True) == Ledger()


@pytest.mark.parametrize("seed", range(20))
def test_whatever_is_pulled_in_any_order_nothing_of_a_user_is_removable(seed: int) -> None:
    rng, ledger = random.Random(seed), Ledger()
    ids, tags, of_users = set(), {}, set()
    for _ in range(60):
        tag, key = f"app:{rng.randrange(4)}", image(rng.choice("0123456789")).id
        present = [EngineImage(id=one, tags=tuple(t for t in tags if tags[t] == one)) for one in sorted(ids)]
        if rng.random() < 0.7:
            ledger = books.with_pull(ledger, present, tag, key)
        else:
            tag = tag.replace("app", "mine")
            of_users |= {tag} if key in ids else {tag, key}
        ids.add(key)
        tags[tag] = key
        for item in books.removable_images(ledger, present, set()):
            assert of_users.isdisjoint({item.id, *item.tags} - {tag})


def test_a_pushed_image_that_arrives_during_a_build_is_no_sign_of_another_build() -> None:
    assert not books.is_foreign(Ledger(), image("a", engine_tag("2" * 64)))
    assert books.is_foreign(Ledger(), image("a", engine_tag("2" * 64), "mine:1"))
    assert books.is_foreign(Ledger(), image("a"))
