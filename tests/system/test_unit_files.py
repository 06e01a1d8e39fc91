"""The settings of a unit are read as systemd combines its file and its drop-ins."""

import pytest

from discoagent.system.unit_files import Unit

ETC, LIB = "etc/systemd/system", "usr/lib/systemd/system"


@pytest.fixture
def unit(tmp_path):
    def read(files, name="discoagent-http"):
        for path, text in files.items():
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path).write_text(text)
        return Unit(name, tmp_path)

    return read


def test_drop_ins_apply_in_the_order_of_their_names(unit):
    found = unit(
        {
            f"{LIB}/discoagent-http.service": "[Service]\nUser=a\nEnvironment=A=1\n",
            f"{LIB}/discoagent-http.service.d/20.conf": "[Service]\nEnvironment=HIDDEN=1\n",
            f"{ETC}/discoagent-http.service.d/20.conf": "[Service]\nUser = c\nEnvironment=C=1\n",
            f"{ETC}/discoagent-.service.d/10.conf": "[Service]\nUser=b\nEnvironment=B=1\n",
            f"{ETC}/discoagent-http.service.d/30.conf": "[Unit]\nUser=d\n[Service]\n#User=e\n",
            f"{ETC}/discoagent-http.service.d/40.conf.old": "[Service]\nUser=f\n",
        }
    )

    assert (found.user, found.settings["Environment"]) == ("c", ["A=1", "B=1", "C=1"])


def test_a_command_is_reset_continued_and_expanded(unit):
    command = 'ExecStart=\r\nExecStart=/b --config %E/x.toml \\\r\n# why\r\n  --set "a=1 %%"\r\n'
    found = unit(
        {
            f"{ETC}/discoagent-http.service": "[Service]\nExecStart=/a\n",
            f"{ETC}/discoagent-http.service.d/x.conf": f"[Service]\r\n{command}",
        }
    )

    assert found.command == ["/b", "--config", "/etc/x.toml", "--set", "a=1 %"]
    assert found.user == "root"


def test_a_masked_unit_is_not_installed(unit, tmp_path):
    assert unit({f"{LIB}/discoagent-http.service": "[Service]\n"}).installed
    (tmp_path / ETC).mkdir(parents=True)
    (tmp_path / ETC / "discoagent-http.service").symlink_to("/dev/null")

    assert not unit({}).installed


def test_a_packaged_unit_is_in_use_only_if_it_is_enabled(unit, tmp_path):
    assert not unit({}).is_in_use
    assert not unit({f"{LIB}/discoagent-http.service": "[Service]\n"}).is_in_use
    assert unit({f"{ETC}/discoagent-dns.service": "[Service]\n"}, "discoagent-dns").is_in_use

    link = tmp_path / ETC / "multi-user.target.wants/discoagent-http.service"
    link.parent.mkdir()
    link.symlink_to(f"/{LIB}/discoagent-http.service")
    assert unit({}).is_in_use
