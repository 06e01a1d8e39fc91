"""Reports the names that lack a service or some instances. A client's own error hides the cause."""

import re
from collections.abc import Iterable
from itertools import islice

from discoagent.doors.xds.catalog import NO_SERVICE, Catalog
from discoagent.system.troubles import KEPT_MAX, Troubles

REPEAT_SECONDS = 3_600.0  # between two lines; a subscription may last for months
_DATACENTER_ENDING = re.compile(r"(\.service\..+\.(disco\.internal|consul))\.?(?::[0-9]+)?\Z")


class NameReports:
    """The troubles with names. One ends with its cause, or a while after its last client."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._unknown = Troubles("names", repeats=REPEAT_SECONDS)
        self._left_out = Troubles("instances", repeats=REPEAT_SECONDS)

    def report(self, names: Iterable[str]) -> None:
        """Report what is wrong with names that clients subscribe to."""
        left_out: dict[tuple[str, str], None] = {}
        for name in islice(names, KEPT_MAX):
            found = self._catalog.find(name)
            left_out.update(dict.fromkeys(found.left_out[: KEPT_MAX - len(left_out)]))
            if found is NO_SERVICE:
                self._report_unknown(name)
        for instance, address in left_out:
            text = f"{instance} gets no calls by xDS, because its address is {address}"
            remedy = "register it with an IP address that has no zone"
            self._left_out.report((instance, address), text, remedy)

    def _report_unknown(self, name: str) -> None:
        cause, remedy = "the agent knows no such service or tag", "see `discoctl services`"
        if ending := _DATACENTER_ENDING.search(name.lower()):
            cause = f"xDS does not support a datacenter in the ending {ending[1]!r}"
            remedy = f"for the local datacenter, end the name with .service.{ending[2]}"
        text = f"a client asks for {name!r}, but {cause}"
        self._unknown.report(name, text, f"its calls fail; {remedy}")

    def end_mended(self) -> None:
        """End the troubles whose causes have gone."""
        self._unknown.end_all(lambda name: self._catalog.find(str(name)) is not NO_SERVICE)
        self._left_out.end_all(self._is_mended)

    def _is_mended(self, left_out: object) -> bool:
        assert isinstance(left_out, tuple)
        service = left_out[0].partition("/")[0]
        return left_out not in self._catalog.find(service).left_out
