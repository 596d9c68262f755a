"""The spec of a database service with a volume."""

DB = {
    "Name": "db",
    "TaskTemplate": {
        "ContainerSpec": {"Image": "db:1", "Mounts": [{"Source": "data", "Target": "/data"}]},
        "Placement": {"Constraints": ["node.role==worker"]},
    },
}
