"""The license field of the .rpm, from the metadata of what the packages contain."""

import json
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path

# What a wheel's License-Expression does not say, from its files of licenses and its binaries.
UNDECLARED = {
    "aiohappyeyeballs": "PSF-2.0",
    "aiosignal": "Apache-2.0",
    "frozenlist": "Apache-2.0",
    "google-re2": "BSD-3-Clause AND Apache-2.0",  # with pybind11 and Abseil
    "grpclib": "BSD-3-Clause",
    "jinja2": "BSD-3-Clause",
    "propcache": "Apache-2.0",
    "pyzmq": "MPL-2.0 AND ISC AND Apache-2.0",  # libzmq, libsodium, and parts of Tornado
    "yarl": "Apache-2.0",
}


def expression(site: Path, conda_packages: Iterable[Path]) -> str:
    """Return the SPDX expression for unpacked wheels and conda packages.

    Raises LookupError if the license of a wheel is unknown.
    """
    found = [json.loads((it / "info/index.json").read_bytes())["license"] for it in conda_packages]
    for wheel in metadata.distributions(path=[str(site)]):
        known = [wheel.metadata.get("License-Expression"), UNDECLARED.get(wheel.name.lower())]
        if not any(known):
            raise LookupError(f"{wheel.name} declares no license; add it to {__file__}")
        found += filter(None, known)
    terms = {term for it in found for term in ([f"({it})"] if " OR " in it else it.split(" AND "))}
    return " AND ".join(sorted(terms))
