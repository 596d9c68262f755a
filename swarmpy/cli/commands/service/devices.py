"""`--device`, `--device-cgroup-rule` and `--privileged`, which are shorthand for container labels."""

from swarmpy.cli.commands.service.spec import Spec, set_field
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.model.dotted import dig
from swarmpy.model.labels import devices

_LABELS = "TaskTemplate.ContainerSpec.Labels"
_FLAGS = tuple(name + suffix for name in ("device", "device-cgroup-rule") for suffix in ("", "-add", "-rm"))


def apply_device_flags(spec: Spec, parsed: ParsedArgs) -> None:
    """Apply the flags of `service create` or `service update`. Raises CommandError."""
    if not parsed.has("privileged", *_FLAGS):
        return
    labels = dig(spec, _LABELS) or {}
    try:
        old = devices.parse_labels(labels)
        added = [*parsed.get_list("device"), *parsed.get_list("device-add")]
        kept = _without(old.devices, parsed.get_list("device-rm"))
        new = devices.make_request(
            parsed.get_bool("privileged") if parsed.has("privileged") else old.privileged,
            [*(device for device in kept if all(device.target != one.target for one in added)), *added],
            _rules(old.rules, parsed),
        )
    except ValueError as error:
        raise CommandError(str(error)) from None
    others = {key: value for key, value in labels.items() if key not in devices.FLAGS}
    set_field(spec, _LABELS, others | new.labels())


def _without(present: tuple[devices.Device, ...], removed: list[devices.Device]) -> list[devices.Device]:
    """Return `present` without the `removed` devices, each given in full or by one of its paths.

    Raises ValueError if one of them matches no device, so that a typo cannot leave access in place unnoticed.
    """
    gone = set()
    for one in removed:
        path = one.source if one.source == one.target else ""
        matching = {device for device in present if device[:2] == one[:2] or path in device[:2]}
        if not matching:
            listed = ", ".join(map(str, present)) or "none"
            raise ValueError(f"cannot remove the device {one}: the service's devices are: {listed}")
        gone |= matching
    return [device for device in present if device not in gone]


def _rules(present: tuple[str, ...], parsed: ParsedArgs) -> list[str]:
    removed = parsed.get_list("device-cgroup-rule-rm")
    if unknown := [rule for rule in removed if rule not in present]:
        listed = ", ".join(present) or "none"
        raise ValueError(f"cannot remove the rule '{unknown[0]}': the service's rules are: {listed}")
    added = [*parsed.get_list("device-cgroup-rule"), *parsed.get_list("device-cgroup-rule-add")]
    return [*(rule for rule in present if rule not in removed), *added]
