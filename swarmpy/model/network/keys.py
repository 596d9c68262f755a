"""The IPsec master keys of encrypted overlay networks."""

from swarmpy.model.codec import StrictStruct


class NetworkKey(StrictStruct, frozen=True, gc=False):
    """An IPsec master key (hex), from which the keys of each node pair are derived. Never displayed."""

    number: int
    secret: str


class KeyRing(StrictStruct, frozen=True, kw_only=True):
    """The IPsec master keys, in order: previous, current (used for sending) and next.

    Later keys are derived from `seed` (hex). `since` is the time of the last rotation (cluster time, ns).
    """

    seed: str = ""
    keys: tuple[NetworkKey, ...] = ()
    since: int = 0
    last_stale_key: int = 0
    """The number of the last key that was derived from a seed that a CA rotation has replaced."""

    @property
    def primary_key_number(self) -> int:
        """Number of the key used for sending, or 0 if there is none."""
        return self.keys[1].number if len(self.keys) > 1 else 0
