"""A refusal's advice is something that works."""

from tests.api.access.conftest import Team, container, deploy, service


async def test_exec_names_what_the_user_lacks(team: Team) -> None:
    _, output = await team.run("swarmpy", team.ci, "exec", "shop_web", "id")
    assert "needs the grant exec ('swarmpy user update --grant-add exec ci')" in output
    _, output = await team.run("swarmpy", team.guest, "exec", "shop_web", "id")
    assert "needs the role deployer and the grant exec" in output
    assert "--grant-add" not in output  # that is refused for a viewer


async def test_an_object_without_a_stack_gets_a_name(team: Team) -> None:
    status, reply = await team.ci.call("POST", "/secrets/create", {"Name": "key", "Data": "eA=="})
    assert (status, "named shop_NAME" in reply["message"]) == (403, True), reply


async def test_a_directory_of_the_project_is_not_on_the_nodes(team: Team) -> None:
    source = "/builds/shop/static"
    web = service("shop_web", container(Mounts=[{"Type": "bind", "Source": source, "Target": "/static"}]))
    for bind, advised in (({"ProjectPath": "static"}, True), ({}, False)):
        status, reply = await deploy(team.ci, Services=[web], Binds={source: bind})
        assert (status, "copy it into the image" in reply["message"]) == (403, advised), reply
        assert reply["message"].endswith(f"swarmpy grant add shop bind={source}")
