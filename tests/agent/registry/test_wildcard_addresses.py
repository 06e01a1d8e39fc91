"""A wildcard counts as no address: callers would connect to themselves."""

import pytest

from discoagent.agent.local_api.operations import parse_call
from discoagent.client import Spec
from tests.agent.local_world import ME, World, in_world

NODE, GIVEN = "10.0.0.5", "10.0.0.9"
WEB = {"service": "web", "lifetime": ["static"]}


def address_of(world, instance):
    """Return its address, and whether that follows the node's."""
    return instance.address, not world.registry.local_state.given.keys


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "::", "0:0:0:0:0:0:0:0"])
def test_the_instance_has_the_address_of_the_node(wildcard):
    async def story(world: World):
        assert address_of(world, world.ask("register", address=wildcard, **WEB)) == (NODE, True)
        for operation, arguments in (("register", WEB), ("update", {"id": "web"})):
            world.ask("update", id="web", address=GIVEN)
            changed = world.ask(operation, address=wildcard, **arguments)
            assert address_of(world, changed) == (NODE, True)

    in_world(story)


@pytest.mark.parametrize("address", [GIVEN, NODE, "127.0.0.1", "::1", "0.0.0.1", "db.example"])
def test_other_addresses_stay_as_given(address):
    async def story(world: World):
        assert address_of(world, world.ask("register", address=address, **WEB)) == (address, False)

    in_world(story)


def test_it_follows_the_node_when_its_client_restores_it():
    async def story(world: World):
        spec = Spec("web", address="0.0.0.0")
        call = parse_call("register", spec.register_call().arguments)
        row, _ = world.instances.register(call, ME)
        restored = world.ask("register", **spec.restore_call(row, lapsed=True).arguments)
        assert address_of(world, restored) == (NODE, True)

    in_world(story)


def test_a_wildcard_in_a_service_file(tmp_path):
    (tmp_path / "web.toml").write_text('[[service]]\nname = "web"\naddress = "0.0.0.0"\n')

    async def story(world: World):
        assert len(world.registry.services.apply().changes) == 1
        assert not world.registry.services.apply().changes
        assert address_of(world, world.ask("update", id="web")) == (NODE, True)

    in_world(story, services_dir=str(tmp_path))
