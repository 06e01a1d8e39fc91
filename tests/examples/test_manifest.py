"""The manifest for Kubernetes as a text. `tests/lab/test_kubernetes.py` runs it."""

import re

import pytest
import yaml

from tests.house.project import ROOT

pytestmark = pytest.mark.doors

MANIFEST = (ROOT / "examples" / "container" / "kubernetes.yaml").read_text()


def test_the_manifest_passes_the_strict_schema():
    schemas = pytest.importorskip("kubernetes_validate")
    service, deployment = yaml.safe_load_all(MANIFEST)

    for resource in (service, deployment):
        schemas.validate(resource, "1.37", strict=True)

    deployment["spec"]["template"]["spec"]["shareProcessNamespaces"] = True
    with pytest.raises(schemas.ValidationError, match="shareProcessNamespaces"):
        schemas.validate(deployment, "1.37", strict=True)


def test_kubernetes_stops_neither_an_old_pod_too_early_nor_a_busy_agent():
    _, deployment = yaml.safe_load_all(MANIFEST)
    pod = deployment["spec"]["template"]["spec"]
    (agent,), (web,) = pod["initContainers"], pod["containers"]
    command = " ".join(web["command"])

    assert f"--port {web['readinessProbe']['tcpSocket']['port']} " in command
    # Kubernetes notes the time of readiness in whole seconds, so it may wait a second less.
    shortest_wait = deployment["spec"]["minReadySeconds"] - 1
    assert shortest_wait > int(re.search(r"--check tcp,interval=(\d+)s", command)[1])
    assert "--drain" in web["command"]
    assert "livenessProbe" not in agent


def test_the_autoscaler_may_delete_exactly_the_local_volumes_of_the_sidecar():
    _, deployment = yaml.safe_load_all(MANIFEST)
    pod = deployment["spec"]["template"]
    (agent,), annotations = pod["spec"]["initContainers"], pod["metadata"]["annotations"]
    local = {it["name"] for it in pod["spec"]["volumes"] if "emptyDir" in it}

    named = annotations["cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"]

    assert {*named.split(",")} == local & {it["name"] for it in agent["volumeMounts"]}
