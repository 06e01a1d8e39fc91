"""The manifest for Kubernetes against its schemas. `tests/lab/test_pods.py` runs its commands."""

import pytest
import yaml

from tests.house.project import ROOT

pytestmark = pytest.mark.doors


def test_the_manifest_passes_the_strict_schema():
    schemas = pytest.importorskip("kubernetes_validate")
    text = (ROOT / "examples" / "container" / "kubernetes.yaml").read_text()
    service, deployment = yaml.safe_load_all(text)

    for resource in (service, deployment):
        schemas.validate(resource, "1.37", strict=True)

    deployment["spec"]["template"]["spec"]["shareProcessNamespaces"] = True
    with pytest.raises(schemas.ValidationError, match="shareProcessNamespaces"):
        schemas.validate(deployment, "1.37", strict=True)
