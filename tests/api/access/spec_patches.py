"""Parts of a service spec, which the access tests merge into a valid one."""

from typing import Any

from tests.api.access.conftest import container

ROUTES = "io.swarmpy.routes"


def mount(**fields: Any) -> dict[str, Any]:
    return container(Mounts=[{"Target": "/mnt", **fields}])


def volume(name: str, **driver: Any) -> dict[str, Any]:
    return mount(Type="volume", Source=name, VolumeOptions={"DriverConfig": driver} if driver else {})


def task(**fields: Any) -> dict[str, Any]:
    return {"TaskTemplate": fields}


def label(key: str, value: str) -> dict[str, Any]:
    return {"Labels": {key: value}}


def port(**fields: Any) -> dict[str, Any]:
    return {"EndpointSpec": {"Ports": [{"TargetPort": 80, **fields}]}}


BIND = mount(Type="bind", Source="/var/log", ReadOnly=True)
