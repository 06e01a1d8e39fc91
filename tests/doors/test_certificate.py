"""The files of the certificate: which are refused and why, and how their changes apply."""

import logging
import ssl

import pytest

from discoagent.doors.http.certificate import Certificate
from discoagent.errors import InvalidRequest
from tests.agent.harness import scratch_directory
from tests.agent.health.servers import SHOP
from tests.doors.tls_door import LOCALHOST, block, write_secret

CERT, KEY = block(LOCALHOST, "CERTIFICATE"), block(LOCALHOST, "PRIVATE KEY")
ENCRYPTION = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC," + "0" * 32


def loaded(directory, cert=CERT, key=KEY):
    write_secret(directory / "cert", cert)
    write_secret(directory / "key", key)
    return Certificate(str(directory / "cert"), str(directory / "key"))


@pytest.mark.parametrize(
    ("cert", "key", "cause"),
    [
        ("", KEY, "the first has no certificate"),
        (KEY, CERT, "the first has no certificate"),
        (CERT, CERT, "the second has no private key"),
        (CERT, KEY.replace("-----\n", f"-----\n{ENCRYPTION}\n\n", 1), "the key is encrypted"),
        (CERT, block(SHOP, "PRIVATE KEY"), "the key does not belong"),
        (CERT[:200], KEY, "incomplete or damaged"),
        (CERT + CERT[:200], KEY, "incomplete or damaged"),
        (CERT, KEY[:100], "incomplete or damaged"),
    ],
    ids=["empty", "swapped", "no key", "encrypted", "other key", "cut", "chain cut", "key cut"],
)
def test_an_unusable_pair(tmp_path, cert, key, cause):
    with pytest.raises(InvalidRequest, match=f"{tmp_path}/cert and .*{tmp_path}/key .*{cause}"):
        loaded(tmp_path, cert, key)


def test_a_certificate_in_binary_form(tmp_path):
    (tmp_path / "der").write_bytes(ssl.PEM_cert_to_DER_cert(CERT))
    with pytest.raises(InvalidRequest, match="in PEM format"):
        Certificate(str(tmp_path / "der"), str(LOCALHOST))


def test_each_failure_is_one_warning_and_keeps_the_old_pair(tmp_path, caplog):
    certificate = loaded(tmp_path)
    context, key = certificate.context, tmp_path / "key"

    for spoil in (key.unlink, lambda: write_secret(key, ""), lambda: write_secret(key, KEY)):
        spoil()
        certificate.renew()
        certificate.renew()
        assert certificate.context is context

    missing, empty = (it.message for it in caplog.records if it.levelno == logging.WARNING)
    assert f"stays in use: http.tls_key_file: cannot read {key}: No such file" in missing
    assert "has no private key" in empty


def test_a_link_that_leads_to_a_new_file(tmp_path):
    """Tools for renewal work so. One file may have both the certificate and the key."""
    link = tmp_path / "live.pem"
    link.symlink_to(LOCALHOST)
    certificate = Certificate(str(link), str(link))
    context = certificate.context

    link.unlink()
    link.symlink_to(SHOP)
    certificate.renew()

    assert certificate.context is not context


def test_the_certificate_is_a_secret_only_with_a_key_in_it():
    with scratch_directory() as directory:
        for cert, count in ((CERT, 0), (CERT + KEY, 1)):
            certificate = loaded(directory, cert)
            (directory / "cert").chmod(0o644)
            assert len(certificate.warnings()) == count
