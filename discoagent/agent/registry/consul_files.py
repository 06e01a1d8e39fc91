"""The services and checks of Consul's files, beside those of the TOML files.

As in Consul, the last definition of an id counts, and a check may name a service of another file.
What a TOML file has comes first.
"""

from collections import Counter
from collections.abc import Iterator

from discoagent.agent.local_api.operations import RegisterCall
from discoagent.agent.registry.declarations import (
    FileCheck,
    Problem,
    Service,
    WrongFileError,
    place,
)
from discoagent.api import check_rules, extras
from discoagent.api.rules import LifetimeRequest
from discoagent.consul import files
from discoagent.consul.definitions import CheckDefinition, ServiceDefinition
from discoagent.core.entry import Key, Kind
from discoagent.errors import InvalidRequest, shorten
from discoagent.system.toml_files import REPORTS_MAX, clipped


class ConsulFiles:
    """Collects the definitions of files, in their order. Adds to `problems` and `warnings`."""

    def __init__(self, problems: list[Problem], warnings: list[str]) -> None:
        self._problems = problems
        self._warnings = warnings
        self._reports = Counter[tuple[str, str]]()
        self._services: dict[str, Service] = {}  # by Consul's id
        self._checks: dict[str | None, tuple[FileCheck, str | None]] = {}  # with the service's id

    def read(self, file: str, text: str) -> None:
        """Add all definitions of a file, or none. Raises WrongFileError."""
        try:
            found, doubts = files.read(text, is_hcl=file.endswith(".hcl"))
        except files.DefinitionError as error:
            raise WrongFileError(file, error.line, error.field, error.message) from None
        made = [(it, _declared(file, line, it)) for line, it in found]
        for line, doubt in doubts:
            self._warn(Problem(file, line, None, doubt), doubt)
        for definition, one in made:
            former: Service | FileCheck | None
            if isinstance(definition, ServiceDefinition):
                assert isinstance(one, Service)
                former = self._services.get(definition.service_id)
                self._services[definition.service_id] = one
            else:
                assert isinstance(one, FileCheck)
                former, _ = self._checks.get(one.check.id, (None, None))
                self._checks[one.check.id] = one, definition.service_id
            if former is not None:
                self._warn(one, f"replaces the definition with the same id in {place(former)}")
            for warning in definition.warnings:
                self._warn(one, f"{warning}; it has no effect")

    def add_to(self, services: dict[Key, Service], checks: list[FileCheck]) -> None:
        """Add to the services and to the checks of the node from the TOML files."""
        checks += list(self._placed_checks({it.check.id: it for it in checks}))
        in_toml = {(it.call.service, it.call.address, it.call.port): it for it in services.values()}
        for one in self._services.values():
            key, call = (Kind.SERVICE, one.call.service, one.id), one.call
            if first := services.get(key) or in_toml.get((call.service, call.address, call.port)):
                self._warn(one, f"skipped {key[1]}/{key[2]}, which is already in {place(first)}")
            else:
                services[key] = one

    def _placed_checks(self, in_toml: dict[str | None, FileCheck]) -> Iterator[FileCheck]:
        """Give the services their checks, and yield those of the node."""
        for check_id, (one, service_id) in self._checks.items():
            if service_id is not None:
                try:
                    self._attach(one, service_id)
                except InvalidRequest as error:
                    if self._may_report(one, "problem"):
                        self._problems.append(Problem(*one[:2], error.field, error.message))
            elif check_id in in_toml:
                self._warn(one, f"skipped a check that is already in {place(in_toml[check_id])}")
            else:
                yield one

    def _attach(self, one: FileCheck, service_id: str) -> None:
        service = self._services.get(service_id)
        if service is None:
            message = f"service_id: no valid .json or .hcl file has {shorten(service_id)}"
            raise InvalidRequest(message, field="service_id")
        others = [it for it in service.call.checks if it.id != one.check.id]
        call = service.call._replace(checks=check_rules.together((*others, one.check), "check"))
        self._services[service_id] = service._replace(
            call=call, sources=(*service.sources, one.file)
        )

    def _warn(self, about: Problem | Service | FileCheck, text: str) -> None:
        if self._may_report(about, "warning"):
            self._warnings.append(f"{place(about)}: {clipped(text)}")

    def _may_report(self, about: Problem | Service | FileCheck, kind: str) -> bool:
        self._reports[about.file, kind] += 1
        return self._reports[about.file, kind] <= REPORTS_MAX


def _declared(
    file: str, line: int | None, definition: ServiceDefinition | CheckDefinition
) -> Service | FileCheck:
    """Return a definition in the agent's terms, after the rules of the local API."""
    try:
        if isinstance(definition, ServiceDefinition):
            return Service(file, line, _call(definition), None, sources=(file,))
        if definition.service_id is None:
            check_rules.of_node(definition.check.packed(), "check")
        return FileCheck(file, line, definition.check)
    except InvalidRequest as error:
        raise WrongFileError(file, line, error.field, error.message) from None


def _call(it: ServiceDefinition) -> RegisterCall:
    addresses = {name: [host, port or None] for name, (host, port) in it.tagged_addresses.items()}
    given = it._asdict() | {"tagged_addresses": addresses or None}
    return RegisterCall(
        it.service,
        port=it.port,
        address=it.address,
        id=it.id,
        tags=it.tags,
        meta=it.meta,
        lifetime=LifetimeRequest("static"),
        checks=it.checks,
        **{name: read(given[name], name) for name, read in extras.READERS.items()},
    )
