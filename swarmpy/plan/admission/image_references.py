"""The names of pushed images, and the pinning of service specs to them."""

from typing import Any

from swarmpy.model import platforms
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.images import (
    ENGINE_REPOSITORY,
    LABEL,
    PLATFORMS_LABEL,
    PUSHED,
    canonical_name,
    format_variants,
    pinned_id,
)
from swarmpy.model.objects import Image
from swarmpy.model.syntax.grammar import short_image
from swarmpy.plan import images
from swarmpy.plan.admission.validate import check_image
from swarmpy.state.cluster_state import ClusterState


def checked_name(reference: str) -> str:
    """Return the NAME:TAG under which an image is pushed. Raises InvalidArgument."""
    advice = "use NAME[:TAG], and 'docker tag' to give an image a name"
    try:
        check_image(reference)
    except InvalidArgument:
        raise InvalidArgument(f"invalid image name {reference!r}: {advice}") from None
    if "@" in reference or reference.startswith(("sha256:", ENGINE_REPOSITORY)):
        raise InvalidArgument(f"{reference} is an ID or a digest: {advice}")
    return canonical_name(reference)


def pin(state: ClusterState, spec: dict[str, Any], previous: str = "") -> None:
    """Pin a normalised spec to the pushed image that it names, and set or remove the label that says so.

    An image ID is replaced with the image's name. `previous` is the service's image before an update. If that
    stays the same, it is not looked up by name, so scaling a service never changes what it runs. It also
    keeps its spelling, because clients differ in whether they send Docker Hub's prefixes. Raises
    InvalidArgument.
    """
    task = spec["TaskTemplate"]
    container = task.get("ContainerSpec") or {}
    reference = container.get("Image") or ""
    labels = container.get("Labels") or {}
    by_name = "@" not in reference
    if reference != previous and (identified := images.find_by_id(state, reference)):
        same = identified.id == pinned_id(previous)
        reference = container["Image"] = previous if same else f"{identified.name}@{identified.digest}"
    if previous and short_image(reference) == short_image(previous):
        reference = container["Image"] = previous
    image = images.find(state, reference) if "@" in reference or reference != previous else None
    if image is None:
        if labels.get(LABEL) != PUSHED:
            return
        labels.pop(PLATFORMS_LABEL, None)
        if not previous and pinned_id(reference):  # the spec was copied from another service
            raise InvalidArgument(
                f"image {reference} was pruned or pushed to another cluster: push it with 'swarmpy image "
                f"push', or remove the container label {LABEL} if it is in a registry"
            )
        del labels[LABEL]
        if not labels:
            del container["Labels"]
        return
    labels = container["Labels"] = {**labels, LABEL: PUSHED, PLATFORMS_LABEL: format_variants(image.variants)}
    if not image.variants:
        del labels[PLATFORMS_LABEL]
    if "@" not in reference:
        container["Image"] = f"{canonical_name(reference)}@{image.digest}"
    placement = task.get("Placement") or {}
    vague = not all(one.get("Architecture") for one in placement.get("Platforms") or [{}])
    if by_name or (vague and (image.variants or image.architecture == "arm")):
        task["Placement"] = {**placement, "Platforms": _platforms(image)}


def _platforms(image: Image) -> list[dict[str, str]]:
    """Return the placement that Docker's clients derive, except that they take "arm" for any architecture."""
    listed = []
    for system, architecture, _ in (platforms.split(variant.platform) for variant in images.variants(image)):
        fields = {"Architecture": architecture, "OS": system}
        if architecture == "arm":
            fields["Architecture"] = platforms.ARM32
        listed.append({key: value for key, value in fields.items() if value})
    return listed
