"""The permissions of local users, according to `[policy]`.

Root and the agent's own user may do everything. If permissions depend on names that are not known
yet, each method raises NamesUnknownError.
"""

from collections.abc import Sequence

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.user_names import UserNames
from discoagent.config.policy import EVERYBODY, Policy
from discoagent.errors import Refused
from discoagent.model.instance import unpack_owner


class Privileges:
    """Decides which users may register a service or operate the node. `policy` may be replaced."""

    def __init__(self, uid: int, policy: Policy, names: UserNames) -> None:
        """`uid` is the agent's own user, which may do everything, like root."""
        self.policy = policy
        self._uid = uid
        self._names = names

    def check_operator(self, asker: ClientCredentials, operation: str) -> None:
        """Raise Refused unless the client may operate this node."""
        operators = self.policy.operators
        if not self._may(asker, operators):
            named = f", and for {', '.join(operators)}" if operators else ""
            raise Refused(
                f"{operation} is for root and the agent's own user (uid {self._uid}){named}, "
                f"not for uid {asker.uid}",
                kind="permission",
            )

    def is_operator(self, asker: ClientCredentials) -> bool:
        """Return whether the client may operate this node."""
        return self._may(asker, self.policy.operators)

    def is_maintainer(self, asker: ClientCredentials) -> bool:
        """Return whether the client may set the maintenance and the checks of this node."""
        return self._may(asker, (*self.policy.operators, *self.policy.maintainers))

    def check_maintainer(self, asker: ClientCredentials, what: str) -> None:
        """Raise Refused unless the client may set the maintenance and the checks of this node."""
        if not self.is_maintainer(asker):
            raise Refused(
                f"{what} is for root, the agent's own user (uid {self._uid}) and operators, not "
                f"for uid {asker.uid}; to permit it, add that user to `maintainers` in [policy]",
                kind="permission",
            )

    def check_register(self, asker: ClientCredentials, service: str) -> None:
        """Raise Refused unless the client may register a service with this name."""
        grant = self.policy.grant(service)
        if grant is not None and not self._may(asker, grant[1]):
            glob, names = grant
            whose = f"is for {', '.join(names)}" if names else "is for root only"
            raise Refused(
                f"service: {service} may not be registered by uid {asker.uid}: by this node's "
                f"policy {glob!r} {whose}",
                kind="policy",
                field="service",
            )

    def sees_output(self, asker: ClientCredentials, owner: bytes) -> bool:
        """Return whether the client may see the output of this owner's checks (maybe secrets)."""
        return asker.uid == unpack_owner(owner).uid or self.is_operator(asker)

    def is_trusted(self, uid: int) -> bool:
        """Return whether a user may do everything: root, or the agent's own user."""
        return uid in (0, self._uid)

    def _may(self, asker: ClientCredentials, names: Sequence[str]) -> bool:
        if self.is_trusted(asker.uid) or EVERYBODY in names:
            return True
        return bool(names) and not self._names.of(asker).isdisjoint(names)
