"""The files of the certificate: which are refused and why, and how their changes apply."""

import asyncio
import logging
import re
import ssl
import time
from textwrap import indent

import pytest

from discoagent.doors.http.certificate import Certificate
from discoagent.doors.http.pem import Chain
from discoagent.errors import InvalidRequest
from discoagent.system import troubles
from tests.agent.harness import scratch_directory
from tests.agent.health.servers import SHOP
from tests.doors.tls_door import LOCALHOST, block, dated, write_secret
from tests.waiting import until

CERT, KEY = block(LOCALHOST, "CERTIFICATE"), block(LOCALHOST, "PRIVATE KEY")
ENCRYPTION = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC," + "0" * 32


def loaded(directory, cert=CERT, key=KEY):
    write_secret(directory / "cert", cert)
    write_secret(directory / "key", key)
    return Certificate(str(directory / "cert"), str(directory / "key"))


@pytest.mark.parametrize(
    ("cert", "key"),
    [
        ("", KEY),
        (KEY, CERT),
        (CERT, CERT),
        (CERT, KEY.replace("-----\n", f"-----\n{ENCRYPTION}\n\n", 1)),
        (CERT, block(SHOP, "PRIVATE KEY")),
        (CERT[:200], KEY),
        (CERT + CERT[:200], KEY),
        (CERT, KEY[:100]),
        (indent(CERT, "  "), KEY),
        (CERT, f"\n {KEY}"),
    ],
    ids=[
        "empty",
        "swapped",
        "no key",
        "encrypted",
        "other key",
        "cut",
        "chain cut",
        "key cut",
        "indented",
        "key indented",
    ],
)
def test_an_unusable_pair(tmp_path, cert, key):
    with pytest.raises(
        InvalidRequest, match=f"{tmp_path}/cert and .*{tmp_path}/key .*in PEM format"
    ):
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
    assert "in PEM format" in empty


def test_a_half_written_file_never_raises(tmp_path):
    """The text that is read may also differ from the one that OpenSSL loads a moment later."""
    certificate = loaded(tmp_path)
    for name, text in (("cert", CERT), ("key", KEY)):
        for size in range(0, len(text) - 2, 37):
            write_secret(tmp_path / name, text[:size])
            certificate.renew()
            assert certificate._texts == (CERT, KEY)
            assert list(Chain(f"{text[:size]}\n-----END", name).flaws(time.time())) == []
        write_secret(tmp_path / name, text)


async def test_the_renewal_outlasts_a_link_that_is_being_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr("discoagent.doors.http.certificate.RENEWAL_SECONDS", 0.001)
    certificate, errors = loaded(tmp_path), [FileNotFoundError("the link is gone")]
    context, renew = certificate.context, certificate.renew

    def renew_after_errors():
        if errors:
            raise errors.pop()
        renew()

    certificate.renew = renew_after_errors
    write_secret(tmp_path / "cert", f"{CERT}\n")
    following = asyncio.create_task(certificate.follow())
    await until(lambda: following.done() or certificate.context is not context)

    assert following.cancel()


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


@pytest.mark.parametrize(
    ("begin", "end", "flaw"),
    [
        (-90, -1, "expired at"),
        (1, 90, "is not valid before"),
        (-76, 14, "expires at"),
        (-61, 29, None),  # certbot has only just begun to renew it
        (-5.5, 0.5, "expires at"),
        (-4, 2, None),
        (-0.1, 6, None),
        (-3_000, 29, "expires at"),
        (-3_000, 31, None),
    ],
)
def test_the_dates(tmp_path, begin, end, flaw):
    """What is soon depends on the lifetime. An intermediate certificate counts, too."""
    day = time.strftime("%Y-", time.gmtime(time.time() + (begin if begin > 0 else end) * 86_400))
    for number, chain in enumerate((dated(begin, end), CERT + dated(begin, end)), 1):
        found = loaded(tmp_path, chain).flaws()
        which = "the certificate" if number == 1 else "certificate 2"
        assert len(found) == bool(flaw)
        assert all(f"{which} in {tmp_path}/cert {flaw} {day}" in it for it in found)


def test_a_warning_comes_with_its_date_and_ends_with_a_renewal(tmp_path, caplog):
    def current():
        return [it.text for it in troubles.current() if str(tmp_path) in it.text]

    certificate = loaded(tmp_path, dated(-1, 89))
    for days, state in [(0, None), (80, "expires"), (81, "expires"), (90, "expired")]:
        certificate.report_flaws(time.time() + days * 86_400)
        assert [re.search("expire.", it)[0] for it in current()] == ([state] if state else [])
    assert [it.levelno for it in caplog.records] == [logging.WARNING] * 2

    write_secret(tmp_path / "cert", dated(89, 179))
    certificate.renew()
    certificate.report_flaws(time.time() + 90 * 86_400)
    assert current() == []
