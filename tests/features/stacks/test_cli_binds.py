"""Which files of a project `stack deploy` sends to the daemon."""

import base64
import os

from swarmpy import compose
from swarmpy.features.stacks.cli.binds import describe


def test_only_small_read_only_files_inside_the_project_are_read(tmp_path):
    folder = tmp_path / "project"
    (folder / "data").mkdir(parents=True)
    for path in (tmp_path / "outside", folder / "small", folder / "writable", folder / "data/.gitkeep"):
        path.write_text("text")
    (folder / "large").write_bytes(bytes(2**20))
    (folder / "link").symlink_to("../outside")
    os.mkfifo(folder / "fifo")
    mounts = [f"./{name}:/{name}:ro" for name in ("small", "large", "link", "fifo", "data", "../outside")]
    mounts += ["./writable:/w", "{type: bind, source: ./new, target: /n, bind: {create_host_path: false}}"]
    (folder / "c.yaml").write_text(f"services: {{web: {{image: x, volumes: [{', '.join(mounts)}]}}}}")
    described = describe(compose.load([str(folder / "c.yaml")], environ={}))
    binds = {os.path.basename(path): bind for path, bind in described.items()}
    assert {name: base64.b64decode(bind["Data"]) for name, bind in binds.items() if "Data" in bind} == {
        "small": b"text"
    }
    assert {name for name, bind in binds.items() if "ProjectPath" not in bind} == {"link", "outside"}
    assert binds["data"] == {"HasContent": False, "ProjectPath": "data", "ShortForm": True}
    assert binds["new"] == {"HasContent": False, "ProjectPath": "new", "Create": False}
