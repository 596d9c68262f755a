"""`/swarmpy/v1/images`: the pushed images. Docker's `/images` is the local Engine's."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import UNAUDITED
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.proxy.forward import forward_to_engine, to_response
from swarmpy.api.request import strict_flag
from swarmpy.api.router import Route, Target
from swarmpy.features.images.api import inventory
from swarmpy.features.images.api.push import Emit, Push
from swarmpy.features.images.port import ImagePorts
from swarmpy.model import decoding, platforms
from swarmpy.model.commands import PruneImages, UntagImage
from swarmpy.model.errors import ClusterError, InvalidArgument
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Image, Node, Variant
from swarmpy.plan import images
from swarmpy.plan.access.roles import DEPLOY, READ
from swarmpy.plan.admission.image_references import checked_name
lazy from swarmpy.features.images.api.upload import Upload, reusable_layers

CONFIG_MEDIA_TYPE = "application/vnd.oci.image.config.v1+json"
"""Tells the CLI that an image is a pushed one. A registry answers with the type of a manifest."""


class _Layers(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    layers: frozenset[str]


class ImagesApi:
    """Handlers for /swarmpy/v1/images, and for the registry lookup of Docker's clients."""

    def __init__(self, context: ApiContext, ports: ImagePorts | None) -> None:
        self._context = context
        self._images = ports

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/distribution/{name}/json", self.resolve, DEPLOY, Target.IMAGE_REFERENCE),
            Route("GET", "/swarmpy/v1/images", self.list_images, READ),
            # For admins only, because it takes any image from the manager's Engine.
            Route("POST", "/swarmpy/v1/images/push", self.push),
            Route(
                "POST",
                "/swarmpy/v1/images/missing",
                self.missing_layers,
                DEPLOY,
                Target.IMAGE_NAME,
                audit=UNAUDITED,
            ),
            Route("POST", "/swarmpy/v1/images/upload", self.upload, DEPLOY, Target.IMAGE_NAME),
            Route("POST", "/swarmpy/v1/images/untag", self.untag, DEPLOY, Target.IMAGE_NAME),
            Route("POST", "/swarmpy/v1/images/prune", self.prune),
        ]

    async def resolve(self, request: web.Request) -> web.Response:
        """Answer for a pushed image with its ID, which clients then pin. The Engine looks up any other.

        ?registry=1 ignores pushed images. Without credentials, ?service=ID uses that service's.
        """
        image = None
        name = request.match_info["name"]
        auth = ""
        if self._context.local.control is not None:
            control = self._context.control()
            try:
                state = await control.read_state()
            except ClusterError:  # a registry may have another image under a pushed name
                state = await control.wait_changed(-1)
            if not strict_flag(request, "registry"):
                image = images.find(state, name) or images.find_by_id(state, name)
            if not request.headers.get("X-Registry-Auth"):
                auth = images.stored_auth(
                    state, request.query.get("service", ""), name, same_repository=bool(restricted_user())
                )
        if image is None:
            path = await self._context.engine_path(request)
            response = to_response(
                await forward_to_engine(self._context, request, path=path, registry_auth=auth)
            )
            if response.status == 200:
                _keep_arm_off_x86(response)
            return response
        descriptor = {"mediaType": CONFIG_MEDIA_TYPE, "digest": image.digest, "size": image.config_size}
        listed = list(map(_platform, images.variants(image)))
        return render.json_response({"Descriptor": descriptor, "Platforms": listed})

    async def list_images(self, request: web.Request) -> web.Response:
        """List the pushed images, newest first. ?local=1 does not ask the nodes which of them they have."""
        control = self._context.control()
        state = await control.read_state()
        ask = bool(state.images.rows) and not strict_flag(request, "local")
        nodes = await inventory.collect(control, state) if ask else []
        uses = images.uses(state)
        parts = {variant.id for image in state.images for variant in image.variants}

        def describe(image: Image) -> dict[str, Any]:
            held = images.parts(state, image)
            return _image(image, held) | {
                "tags": image.tags,
                "pushed_at": render.timestamp(image.created_at),
                "used_by": uses.get(image.id, []),
                "copies": [_node(item.node) for item in nodes if all(map(item.stores, held))],
                "nodes": [_node(item.node) for item in nodes if any(one.id in item.loaded for one in held)],
            }

        listed = [
            describe(image)
            for image in sorted(state.images, key=lambda image: -image.created_at)
            if image.id not in parts or image.tags or image.id in uses
        ]
        return render.json_response({"images": listed, "unreachable": _unreachable(nodes)})

    async def push(self, request: web.Request) -> web.StreamResponse:
        """Push the local image ?name= and stream the progress. ?dry_run=1 only reports its ID.

        ?platform= and ?source= are lists with commas: the platforms to replace, and local images to combine.
        """
        return await self._run_push(request, Push)

    async def missing_layers(self, request: web.Request) -> web.Response:
        """Return those of the body's layers that an upload as ?name= must contain."""
        state = await self._context.control().read_state()
        ports = self._ports()
        wanted = body.convert(_Layers, await body.read_required_object(request)).layers
        with plain_errors():
            checked_name(request.query.get("name", ""))
            return render.json_response(
                {"missing": sorted(wanted - reusable_layers(state, ports.store).keys())}
            )

    async def upload(self, request: web.Request) -> web.StreamResponse:
        """Like `push`, for the images in the body (features/images/api/upload.py)."""
        return await self._run_push(request, partial(Upload, body=request.content.iter_any()))

    def _ports(self) -> ImagePorts:
        self._context.control()
        if self._images is None:
            raise HttpError(501, "this node has no image store")
        return self._images

    async def _run_push(
        self, request: web.Request, new_push: Callable[[ApiContext, ImagePorts, str, Emit], Push]
    ) -> web.StreamResponse:
        ports = self._ports()
        dry_run = strict_flag(request, "dry_run")
        events: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue()
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})

        async def write(event: dict[str, Any]) -> None:
            await response.prepare(request)
            await response.write(msgspec.json.encode(event) + b"\n")

        with plain_errors():
            name = checked_name(request.query.get("name", ""))
            only = _listed(request, "platform", platforms.parse)
            sources = _listed(request, "source", checked_name)
            push = new_push(self._context, ports, name, events.put_nowait)
            task = asyncio.create_task(
                push.run(dry_run=dry_run, only=only, sources=sources), name="image-push"
            )
            task.add_done_callback(lambda _: events.put_nowait(None))
            try:
                while event := await events.get():
                    await write(event)
                await write({"done": True} | _image(*task.result()) | {"name": name})
            except ClusterError as error:
                if not response.prepared:
                    raise
                await write({"error": error.message})
            finally:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        return response

    async def untag(self, request: web.Request) -> web.Response:
        """Make ?name= refer to the registry again. The image stays until it is pruned."""
        self._context.control()
        with plain_errors():
            await self._context.submit(UntagImage(name=checked_name(request.query.get("name", ""))))
        return web.Response()

    async def prune(self, request: web.Request) -> web.Response:
        """Remove the pushed images that nothing needs, from the managers and from every Engine."""
        control = self._context.control()
        dry_run = strict_flag(request, "dry_run")
        before = await control.read_state()
        unused = images.unused(before)
        nodes = await inventory.collect(control, before)
        if dry_run:
            kept = [image for image in before.images if image not in unused]
        else:
            if unused:
                await self._context.submit(PruneImages(ids=tuple(image.id for image in unused)))
            kept = list((await control.read_state()).images)
        stale = {item.node.id: sorted(item.loaded - {image.id for image in kept}) for item in nodes}
        errors = {} if dry_run else await self._remove(nodes, stale, kept)
        removed = [image for image in unused if all(image.id != other.id for other in kept)]
        freed = images.blob_sizes(removed).items() - images.blob_sizes(kept).items()
        return render.json_response(
            {
                "images": [_image(image, images.parts(before, image)) for image in removed],
                "reclaimed_bytes": sum(size for _, size in freed),
                "copies": [
                    {
                        "id": f"sha256:{key}",
                        "node": _node(item.node),
                        "error": errors.get((item.node.id, key), ""),
                    }
                    for item in nodes
                    for key in stale[item.node.id]
                ],
                "unreachable": _unreachable(nodes),
            }
        )

    async def _remove(
        self, nodes: list[inventory.Inventory], stale: dict[str, list[str]], kept: list[Image]
    ) -> dict[tuple[str, str], str]:
        """Return errors by node and image ID. A former manager's store goes once the managers have it all."""
        managers = [item for item in nodes if item.node.role is Role.MANAGER]
        replicated = all(item.stores(image) for item in managers for image in kept)

        async def remove(item: inventory.Inventory) -> dict[tuple[str, str], str]:
            node = item.node
            ids = stale[item.node.id]
            clear = replicated and bool(item.blobs) and node.role is not Role.MANAGER
            if not ids and not clear:
                return {}
            errors = await inventory.remove(self._context.control(), node, ids, clear_store=clear)
            return {(node.id, key): error for key, error in errors.items()}

        return {
            key: error for part in await asyncio.gather(*map(remove, nodes)) for key, error in part.items()
        }


def _listed(request: web.Request, key: str, parse: Callable[[str], str]) -> list[str]:
    texts = [text for value in request.query.getall(key, ()) for text in value.split(",")]
    try:
        return list(dict.fromkeys(map(parse, texts)))
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def _keep_arm_off_x86(response: web.Response) -> None:
    """Rewrite the platforms in the response, so that an image for 32-bit ARM is not scheduled on x86.

    Clients take "arm" for any architecture. Unless the image is for amd64 too, answer with a synonym.
    """
    with suppress(ValueError, LookupError, TypeError):
        answer = decoding.from_json(response.body if isinstance(response.body, bytes) else b"")
        architectures = [platform["architecture"] for platform in answer["Platforms"]]
        if "arm" in architectures and "amd64" not in architectures:
            for platform in answer["Platforms"]:
                if platform["architecture"] == "arm":
                    platform["architecture"] = platforms.ARM32
            response.body = msgspec.json.encode(answer)


def _platform(variant: Variant) -> render.Json:
    system, architecture, level = platforms.split(variant.platform)
    return {"architecture": architecture, "os": system} | ({"variant": level} if level else {})


def _image(image: Image, parts: list[Image]) -> render.Json:
    """Render an image for the API. `platform` is the first of `platforms`."""
    variants = images.variants(image)
    return {
        "id": image.digest,
        "name": image.name,
        "size": sum(images.blob_sizes(parts).values()),
        "platform": _platform(variants[0]),
        "platforms": [_platform(variant) | {"id": f"sha256:{variant.id}"} for variant in variants],
    }


def _node(node: Node) -> render.Json:
    return {"id": node.id, "name": node.hostname}


def _unreachable(nodes: list[inventory.Inventory]) -> list[render.Json]:
    return [_node(item.node) | {"error": item.error} for item in nodes if item.error]
