#!/usr/bin/python3
"""Renders the chart with the real Helm and checks the manifests. Needs no cluster.

usage: HELM=BINARY tests/kubernetes/render.py
"""

import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/revoq"
BACKUP = {"schedule": "@daily", "claim": "backups"}
ARCHIVE = {"location": "s3://bucket/revoq"}
COMPONENT = "app.kubernetes.io/component"
RENDERED_ONLY = {"hooks": False, "existingSecret": "own"}
LISTENER = {"kind": "tls", "listen": "0.0.0.0:8884", "topic_token": "kp1/+/+/{token}/#", "topic_token_required": True}
# Values for which the chart creates every object that it has.
EVERYTHING = {
    "backup": BACKUP,
    "archive": ARCHIVE,
    "apply": {"file": "[tenants.acme]"},
    "podMonitor": {"enabled": True},
    "networkPolicy": {"enabled": True},
    "control": {"adminService": {"type": "NodePort"}, "revocationService": {"type": "NodePort"}, "web": {"tlsSecret": "web"}},
    "broker": {
        "replicasMax": 5,
        "certManager": {"name": "issuer"},
        "service": {"ports": {"quic": 8883}},
        "proxyService": {"ports": {"tls": 8883}},
    },
}

Object = dict[str, Any]


class StrictLoader(yaml.CSafeLoader):
    """Rejects duplicate keys, as Flux and Kustomize do."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [key.value for key, _ in node.value]
        if len(keys) != len(set(keys)):
            raise yaml.YAMLError(f"duplicate keys in {keys}")
        return super().construct_mapping(node, deep)


def helm(command: str, values: Object, chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    return run_helm(command, json.dumps(values), chart)


@functools.cache
def run_helm(command: str, values: str, chart: Path) -> subprocess.CompletedProcess[str]:
    name = ["revoq"] if command == "template" else ["--strict"]
    arguments = [os.environ.get("HELM", "helm"), command, *name, str(chart), "--values", "-"]
    return subprocess.run(arguments, input=values, capture_output=True, text=True, check=False)


def render(values: Object, chart: Path = CHART) -> dict[str, Object]:
    """Returns the manifests by KIND/NAME."""
    result = helm("template", values, chart)
    if result.returncode != 0:
        raise AssertionError(result.stderr)
    manifests = filter(None, yaml.load_all(result.stdout, StrictLoader))
    return {f"{manifest['kind']}/{manifest['metadata']['name']}": manifest for manifest in manifests}


def pods(values: Object, chart: Path = CHART) -> dict[str, Object]:
    """Returns every pod and pod template, by component."""

    def find(node: Object) -> Iterator[Object]:
        if "containers" in node.get("spec", {}):
            yield node
        for child in node.values():
            if isinstance(child, dict):
                yield from find(child)

    manifests = render({"backup": BACKUP, "archive": ARCHIVE, **values}, chart)
    return {pod["metadata"]["labels"][COMPONENT]: pod for pod in find(manifests)}


def container(pod: Object) -> Object:
    return pod["spec"]["containers"][0]


def variables(pod: Object, name: str) -> list[Object]:
    return [variable for variable in container(pod)["env"] if variable["name"] == name]


def environment(pod: Object) -> Object:
    """Returns each variable's value or source, by name."""
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in container(pod)["env"]}


def mounted(pod: Object, path: str) -> Object:
    """Returns the fields of the mount at `path` and of its volume."""
    [mount] = [each for each in container(pod)["volumeMounts"] if each["mountPath"] == path]
    [volume] = [each for each in pod["spec"]["volumes"] if each["name"] == mount["name"]]
    return {**mount, **volume}


def services(values: Object) -> dict[str, Object]:
    """Returns the Services by name."""
    return {each["metadata"]["name"]: each for each in render(values).values() if each["kind"] == "Service"}


def ports(service: Object) -> list[str]:
    return [f"{port['port']}/{port['protocol']}" for port in service["spec"]["ports"]]


def jobs(values: Object) -> dict[str, Object]:
    """Returns the Jobs by component."""
    return {each["metadata"]["labels"][COMPONENT]: each for each in render(values).values() if each["kind"] == "Job"}


class Chart(unittest.TestCase):
    def directory(self) -> Path:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        return Path(directory.name)

    def assert_rejected(self, values: Object, message: str) -> None:
        result = helm("template", values)
        self.assertNotEqual(result.returncode, 0)
        self.assertIn(message, result.stderr)

    def test_lint_passes(self) -> None:
        result = helm("lint", {"backup": BACKUP, "archive": ARCHIVE, "podMonitor": {"enabled": True}})
        self.assertEqual(result.returncode, 0, result.stdout)

    def test_names_stay_strings(self) -> None:
        def manifests(name: str) -> str:
            values = {
                "existingSecret": name,
                "image": {"pullSecrets": [name]},
                "backup": {**BACKUP, "claim": name},
                "archive": {"location": name, "claim": name, "s3": {"secret": name, "region": name, "caConfigMap": name}},
                "control": {"storage": {"class": name}},
                "broker": {"tlsSecret": name},
            }
            return json.dumps(render(values))

        for name in ["no", "2026"]:
            self.assertEqual(manifests(name), manifests("placeholder").replace("placeholder", name))

    def test_the_generated_secret_survives_uninstall_and_rollback(self) -> None:
        annotations = render({})["Secret/revoq-secret"]["metadata"]["annotations"]
        self.assertEqual(annotations["helm.sh/resource-policy"], "keep")
        self.assertEqual(annotations["helm.sh/hook"], "pre-install,pre-upgrade")

    def test_every_container_takes_the_pull_policy(self) -> None:
        for image, expected in [({}, None), ({"pullPolicy": "Always"}, "Always")]:
            for component, pod in pods({"image": image, "apply": {"file": "#"}}).items():
                self.assertEqual(container(pod).get("imagePullPolicy"), expected, component)
        self.assert_rejected({"image": {"pullPolicy": "always"}}, "pullPolicy")

    def test_the_secrets_of_a_rotation_are_optional(self) -> None:
        pod = pods({"existingSecret": "own"})["control"]
        keys = {"PREVIOUS": "previous-replicas", "PREVIOUS_BROKER": "previous-brokers", "RESTORE": "restore"}
        for name, key in keys.items():
            [variable] = variables(pod, f"REVOQ_CONTROL_{name}_SECRET")
            self.assertEqual(variable["valueFrom"]["secretKeyRef"], {"name": "own", "key": key, "optional": True})

    def test_the_resize_hook_runs_if_the_deployed_replicas_are_unknown(self) -> None:
        annotations = render({})["Job/revoq-resize"]["metadata"]["annotations"]
        self.assertEqual(annotations["helm.sh/hook"], "pre-upgrade,pre-rollback")
        self.assertNotIn("Job/revoq-resize", render({"control": {"resize": False}}))

    def test_an_upgrade_is_held_on_request(self) -> None:
        name = "REVOQ_CONTROL_UPGRADE_HOLD"
        self.assertEqual(variables(pods({})["control"], name), [])
        held = pods({"control": {"upgradeHold": True}})["control"]
        self.assertEqual(variables(held, name), [{"name": name, "value": "true"}])

    def test_the_cluster_autoscaler_may_evict_broker_pods_by_default(self) -> None:
        key = "cluster-autoscaler.kubernetes.io/safe-to-evict"
        for own, expected in [({}, "true"), ({key: "false"}, "false")]:
            pod = pods({"broker": {"podAnnotations": own}})["broker"]
            self.assertEqual(pod["metadata"]["annotations"], {key: expected})

    def test_every_container_has_resources(self) -> None:
        found = pods({})
        self.assertEqual(set(found), {"control", "broker", "resize", "backup", "verify", "test"})
        for component, pod in found.items():
            resources = container(pod)["resources"]
            self.assertEqual(set(resources["requests"]), {"cpu", "memory"}, component)
            self.assertIn("memory", resources["limits"], component)

    def test_every_pod_takes_labels_annotations_and_spec_fields(self) -> None:
        def values(owner: str) -> Object:
            marker = {"owner": owner}
            return {"podLabels": marker, "podAnnotations": marker, "podSpec": {"nodeSelector": marker}}

        for component, pod in pods({owner: values(owner) for owner in ["control", "broker", "jobs"]}).items():
            owner = component if component in {"control", "broker"} else "jobs"
            self.assertEqual(pod["metadata"]["labels"]["owner"], owner)
            self.assertEqual(pod["metadata"]["annotations"]["owner"], owner)
            self.assertEqual(pod["spec"]["nodeSelector"]["owner"], "control" if component == "test" else owner)

    def test_pod_labels_cannot_change_a_selector(self) -> None:
        self.assert_rejected({"broker": {"podLabels": {COMPONENT: "control"}}}, f"podLabels cannot set {COMPONENT}")

    def test_settings_replace_the_charts_variables(self) -> None:
        found = pods({
            "control": {"settings": {"http_listen": "0.0.0.0:9441", "limits.snapshot_logs": 2_000_000}},
            "broker": {"settings": {"drain_delay": "20s", "advertise": "node", "limits_by_memory": False}},
        })
        for component, name, value in [
            ("control", "REVOQ_CONTROL_HTTP_LISTEN", "0.0.0.0:9441"),
            ("control", "REVOQ_CONTROL_LIMITS_SNAPSHOT_LOGS", "2000000"),
            ("broker", "REVOQ_BROKER_DRAIN_DELAY", "20s"),
            ("broker", "REVOQ_BROKER_ADVERTISE", "node"),
            ("broker", "REVOQ_BROKER_LIMITS_BY_MEMORY", "false"),
            ("broker", "REVOQ_BROKER_TCP_LISTEN", "off"),
        ]:
            self.assertEqual(variables(found[component], name), [{"name": name, "value": value}])

    def test_two_settings_cannot_name_one_variable(self) -> None:
        settings = {"timings.drain": "1s", "timings_drain": "2s"}
        self.assert_rejected({"control": {"settings": settings}}, "REVOQ_CONTROL_TIMINGS_DRAIN")

    def test_pod_spec_fields_replace_the_charts(self) -> None:
        spec = {
            "securityContext": {"runAsNonRoot": True},
            "automountServiceAccountToken": True,
            "terminationGracePeriodSeconds": 7,
            "topologySpreadConstraints": [],
            "imagePullSecrets": [{"name": "own"}],
        }
        values = {owner: {"podSpec": spec} for owner in ["control", "broker", "jobs"]}
        for component, pod in pods({"image": {"pullSecrets": ["registry"]}, **values}).items():
            self.assertEqual({key: pod["spec"][key] for key in spec}, spec, component)

    def test_containers_and_volumes_are_appended_and_dns_is_merged(self) -> None:
        spec = {
            "containers": [{"name": "sidecar", "image": "sidecar"}],
            "volumes": [{"name": "own", "emptyDir": {}}],
            "dnsConfig": {"searches": ["example.com"]},
        }
        found = pods({"control": {"podSpec": spec}, "broker": {"podSpec": spec}})
        for component, volumes in [("control", ["own"]), ("broker", ["revoq-runtime", "own"])]:
            pod = found[component]["spec"]
            self.assertEqual([each["name"] for each in pod["containers"]], [component, "sidecar"])
            self.assertEqual([each["name"] for each in pod["volumes"]], volumes)
            self.assertEqual(set(pod["dnsConfig"]), {"options", "searches"})
        # A sidecar would keep the test pod from completing.
        self.assertEqual(len(found["test"]["spec"]["containers"]), 1)

    def test_the_service_spec_adds_no_duplicate_key(self) -> None:
        spec = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": []}
        service = render({"broker": {"service": {"spec": spec}}})["Service/revoq-broker"]["spec"]
        self.assertEqual((service["type"], service["externalTrafficPolicy"]), ("LoadBalancer", "Local"))
        self.assertEqual([port["port"] for port in service["ports"]], [8883])

    def test_it_works_as_a_conditional_subchart(self) -> None:
        parent = self.directory()
        shutil.copytree(CHART, parent / "charts/revoq")
        dependency = {"name": "revoq", "version": "*", "condition": "revoq.enabled"}
        metadata = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}
        (parent / "Chart.yaml").write_text(yaml.safe_dump(metadata))
        self.assertIn("Deployment/revoq-broker", render({"revoq": {"enabled": True}}, parent))
        self.assertEqual(render({"revoq": {"enabled": False}}, parent), {})

    def test_it_renders_with_the_defaults_of_an_earlier_release(self) -> None:
        """`helm upgrade --reuse-values` uses those in place of the chart's own."""
        chart = shutil.copytree(CHART, self.directory() / "revoq")
        values = yaml.safe_load((chart / "values.yaml").read_text())
        del values["jobs"], values["podMonitor"], values["backup"]["messages"], values["control"]["readinessIgnoresMessages"]
        for path in [
            "archive", "apply", "hooks", "nameOverride", "fullnameOverride", "clusterDomain", "control.quorumWaitSeconds",
            "control.service", "control.web.service", "control.extraEnv", "broker.listeners", "broker.quicService",
            "broker.omitReplicas", "broker.service.nodePorts", "broker.proxyService.nodePorts", "broker.extraVolumes",
            "image.pullPolicy",
        ]:
            *parents, key = path.split(".")
            del functools.reduce(dict.get, parents, values)[key]
        for component in ["control", "broker"]:
            del values[component]["podLabels"], values[component]["podAnnotations"]
        (chart / "values.yaml").write_text(yaml.safe_dump(values))
        self.assertEqual(set(pods({}, chart)), set(pods({})))
        self.assertEqual(set(render({}, chart)), set(render({})))

    def test_pod_monitors_use_the_job_names_that_the_alerts_expect(self) -> None:
        self.assertNotIn("PodMonitor/revoq-control", render({}))
        manifests = render({"podMonitor": {"enabled": True, "labels": {"release": "prometheus"}, "interval": "5s"}})
        found = pods({})
        for component in ["control", "broker"]:
            monitor = manifests[f"PodMonitor/revoq-{component}"]
            self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
            selector = monitor["spec"]["selector"]["matchLabels"].items()
            selected = [name for name, pod in found.items() if selector <= pod["metadata"]["labels"].items()]
            self.assertEqual(selected, [component])
            [endpoint] = monitor["spec"]["podMetricsEndpoints"]
            self.assertIn(endpoint["port"], [port["name"] for port in container(found[component])["ports"]])
            self.assertEqual(endpoint["interval"], "5s")
            job = {"action": "replace", "targetLabel": "job", "replacement": f"revoq-{component}"}
            self.assertIn(job, endpoint["relabelings"])

    def test_only_readiness_depends_on_the_message_log(self) -> None:
        for ignores, path in [(False, "/readyz?rollout=true"), (True, "/readyz?rollout=true&ignore=messages")]:
            control = container(pods({"control": {"readinessIgnoresMessages": ignores}})["control"])
            paths = [control[probe]["httpGet"]["path"] for probe in ["readinessProbe", "startupProbe", "livenessProbe"]]
            self.assertEqual(paths, [path, "/healthz", "/healthz"])

    def test_broker_nodes_have_a_runtime_directory_in_memory(self) -> None:
        pod = pods({"broker": {"tlsSecret": "server"}})["broker"]
        [variable] = variables(pod, "REVOQ_BROKER_RUNTIME_DIRECTORY")
        self.assertEqual(mounted(pod, variable["value"])["emptyDir"]["medium"], "Memory")

    def test_est_is_served_only_if_it_has_a_port(self) -> None:
        self.assertEqual(variables(pods({})["broker"], "REVOQ_BROKER_EST_LISTEN"), [])
        values = {"broker": {"service": {"ports": {"est": 443}}}}
        pod = pods(values)["broker"]
        self.assertEqual(variables(pod, "REVOQ_BROKER_EST_LISTEN")[0]["value"], "[::]:8443")
        self.assertIn({"name": "est", "containerPort": 8443, "protocol": "TCP"}, container(pod)["ports"])
        ports = render(values)["Service/revoq-broker"]["spec"]["ports"]
        self.assertIn({"name": "est", "port": 443, "targetPort": "est", "protocol": "TCP"}, ports)

    def test_backups_omit_messages_only_on_request(self) -> None:
        self.assertNotIn("--no-messages", container(pods({})["backup"])["command"])
        self.assertIn("--no-messages", container(pods({"backup": {**BACKUP, "messages": False}})["backup"])["command"])

    def test_there_is_no_archive_by_default(self) -> None:
        found = pods({"archive": {}})
        self.assertNotIn("verify", found)
        self.assertNotIn("volumes", found["control"]["spec"])
        self.assertEqual([name for name in environment(found["control"]) if "ARCHIVE" in name or "AWS" in name], [])

    def test_only_replicas_and_the_verify_job_have_access_to_s3(self) -> None:
        s3 = {"secret": "keys", "region": "r", "endpoint": "https://s3", "caConfigMap": "ca", "env": {"AWS_OTHER": "true"}}
        for component, pod in pods({"archive": {**ARCHIVE, "s3": s3}}).items():
            found = {name: value for name, value in environment(pod).items() if name.startswith("AWS_")}
            if component not in {"control", "verify"}:
                self.assertEqual(found, {}, component)
                continue
            for key in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]:
                self.assertEqual(found.pop(key), {"secretKeyRef": {"name": "keys", "key": key}})
            self.assertEqual(found, {"AWS_REGION": "r", "AWS_ENDPOINT_URL": "https://s3", "AWS_OTHER": "true"})
            public, private = environment(pod)["SSL_CERT_DIR"].split(":")
            self.assertEqual((public, mounted(pod, private)["configMap"]), ("/etc/ssl/certs", {"name": "ca"}))

    def test_only_replicas_have_a_token_for_vault(self) -> None:
        vault = {"address": "https://vault:8200", "role": "revoq", "audience": "vault", "caConfigMap": "ca"}
        for component, pod in pods({"archive": ARCHIVE, "vault": vault}).items():
            self.assertEqual("vault" in str(pod).lower(), component == "control", component)
        pod = pods({"vault": vault})["control"]
        prefix = "REVOQ_CONTROL_SIGNER_VAULT"
        found = {name.removeprefix(prefix): value for name, value in environment(pod).items() if name.startswith(prefix)}
        self.assertEqual(found, {"": vault["address"], "_ROLE": "revoq", "_TOKEN_FILE": "/etc/vault/token", "_CA": "/etc/vault/ca.crt"})
        account, authority = mounted(pod, "/etc/vault")["projected"]["sources"]
        self.assertEqual((account["serviceAccountToken"]["audience"], authority["configMap"]["name"]), ("vault", "ca"))
        pod = pods({"vault": {"address": "http://vault", "tokenSecret": "token"}})["control"]
        self.assertEqual([source["secret"]["name"] for source in mounted(pod, "/etc/vault")["projected"]["sources"]], ["token"])
        for wrong in [{"address": "http://vault"}, {**vault, "tokenSecret": "token"}, {"role": "revoq"}]:
            self.assertIn("vault.", helm("template", {"vault": wrong}).stderr)

    def test_both_servers_get_the_log_format(self) -> None:
        for component in ["control", "broker"]:
            name = f"REVOQ_{component.upper()}_LOG_FORMAT"
            self.assertNotIn(name, environment(pods({})[component]))
            self.assertEqual(environment(pods({"logFormat": "json"})[component])[name], "json")

    def test_an_http_endpoint_is_allowed(self) -> None:
        pod = pods({"archive": {**ARCHIVE, "s3": {"endpoint": "http://s3"}}})["control"]
        self.assertEqual(environment(pod)["AWS_ALLOW_HTTP"], "true")

    def test_network_policies_leave_the_archive_reachable(self) -> None:
        manifests = render({"archive": ARCHIVE, "networkPolicy": {"enabled": True}})
        types = [each["spec"]["policyTypes"] for each in manifests.values() if each["kind"] == "NetworkPolicy"]
        self.assertEqual(types, [["Ingress"], ["Ingress"]])

    def test_only_replicas_write_to_an_archive_directory(self) -> None:
        found = pods({"archive": {"location": "revoq", "claim": "shared", "keep": 3, "every": "1h"}})
        for component, is_read_only in [("control", False), ("verify", True)]:
            volume = mounted(found[component], "/archive")
            self.assertEqual((volume["persistentVolumeClaim"]["claimName"], volume["readOnly"]), ("shared", is_read_only))
        settings = [environment(found["control"])[f"REVOQ_CONTROL_ARCHIVE{key}"] for key in ["", "_KEEP", "_EVERY"]]
        self.assertEqual(settings, ["/archive/revoq", "3", "1h"])
        self.assertEqual(container(found["verify"])["command"][-1], "/archive/revoq")

    def test_a_restore_does_not_turn_archiving_on(self) -> None:
        for values, expected in [
            ({"archive": {"restoreFrom": "s3://bucket/revoq@7"}}, "s3://bucket/revoq@7"),
            ({"archive": {"restoreFrom": "revoq", "claim": "shared"}}, "/archive/revoq"),
            ({"archive": {}, "control": {"restore": "revoq/old.backup"}}, "/backup/revoq/old.backup"),
        ]:
            found = environment(pods(values)["control"])
            self.assertEqual(found["REVOQ_CONTROL_RESTORE"], expected)
            self.assertNotIn("REVOQ_CONTROL_ARCHIVE", found)

    def test_the_options_of_a_restore_need_a_restore(self) -> None:
        archive = {"restoreFrom": "revoq@2027-01-31T09:30:00Z", "claim": "shared"}
        for key, name in [("drill", "REVOQ_CONTROL_DRILL"), ("dropLaterDenials", "REVOQ_CONTROL_DROP_LATER_DENIALS")]:
            self.assertNotIn(name, environment(pods({"archive": archive})["control"]))
            found = environment(pods({"archive": archive, "control": {key: True}})["control"])
            self.assertEqual(found[name], "true")
            self.assert_rejected({"control": {key: True}}, f"control.{key} needs")

    def test_verification_is_scheduled_on_request(self) -> None:
        self.assertTrue(render({"archive": ARCHIVE})["CronJob/revoq-verify"]["spec"]["suspend"])
        spec = render({"archive": {**ARCHIVE, "verifySchedule": "0 3 * * *"}})["CronJob/revoq-verify"]["spec"]
        self.assertEqual((spec["suspend"], spec["schedule"]), (False, "0 3 * * *"))

    def test_invalid_archives_are_rejected(self) -> None:
        for archive, message in [
            ({"location": "revoq"}, "set archive.claim"),
            ({"restoreFrom": "revoq"}, "set archive.claim"),
            ({"location": "gs://bucket", "claim": "shared"}, "location"),
            ({"location": "../revoq", "claim": "shared"}, "location"),
            ({"location": "s3://"}, "location"),
            ({"verifySchedule": "@daily"}, "archive.location is needed"),
            ({**ARCHIVE, "keep": 0}, "keep"),
            ({**ARCHIVE, "s3": {"endpoint": "s3.example.com"}}, "endpoint"),
            ({**ARCHIVE, "s3": {"env": {"AWS_SECRET_ACCESS_KEY": "plain"}}}, "AWS_SECRET_ACCESS_KEY"),
        ]:
            self.assert_rejected({"archive": archive}, message)
        both = {"archive": {"restoreFrom": "s3://bucket"}, "control": {"restore": "revoq"}, "backup": BACKUP}
        self.assert_rejected(both, "set only one of")

    def test_pods_spread_over_nodes_without_zone_labels(self) -> None:
        nodes = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}}
        found = pods({"control": {"podSpec": {"affinity": nodes}}})
        for component in ["control", "broker"]:
            spec = found[component]["spec"]
            self.assertEqual([each["topologyKey"] for each in spec["topologySpreadConstraints"]], ["kubernetes.io/hostname"])
            terms = spec["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
            self.assertIn("topology.kubernetes.io/zone", [each["podAffinityTerm"]["topologyKey"] for each in terms])
        self.assertIn("nodeAffinity", found["control"]["spec"]["affinity"])
        own = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": []}}
        self.assertEqual(pods({"control": {"podSpec": {"affinity": own}}})["control"]["spec"]["affinity"], own)

    def test_the_manual_selects_only_the_replicas_claims(self) -> None:
        labels = render({})["StatefulSet/revoq-control"]["spec"]["selector"]["matchLabels"]
        text = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
        selectors = re.findall(r"pvc\S* -l ([\w./=,]+)", text)
        self.assertTrue(selectors)
        for selector in selectors:
            self.assertEqual(dict(term.split("=") for term in selector.split(",")), labels)

    def test_immutable_fields_are_those_of_the_previous_release(self) -> None:
        manifests = render({})
        for component, kind in [("control", "StatefulSet"), ("broker", "Deployment")]:
            labels = {"app.kubernetes.io/name": "revoq", "app.kubernetes.io/instance": "revoq", COMPONENT: component}
            self.assertEqual(manifests[f"{kind}/revoq-{component}"]["spec"]["selector"], {"matchLabels": labels})
        spec = manifests["StatefulSet/revoq-control"]["spec"]
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
        self.assertEqual((spec["serviceName"], spec["podManagementPolicy"]), ("revoq-control", "Parallel"))
        # The server adds the type, so server-side apply sees a difference if it is missing.
        kind = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
        self.assertEqual(spec["volumeClaimTemplates"], [{**kind, "metadata": {"name": "data"}, "spec": claim}])

    def test_a_replica_may_wait_for_the_quorum_unless_it_hangs(self) -> None:
        pod = pods({})["control"]
        waits = [int(environment(pod)[f"REVOQ_CONTROL_TIMINGS_{key}_WAIT"][:-1]) for key in ["BROKER", "QUORUM"]]
        self.assertGreater(pod["spec"]["terminationGracePeriodSeconds"], sum(waits))
        self.assertEqual(container(pod)["livenessProbe"]["terminationGracePeriodSeconds"], 60)
        self.assertNotIn("REVOQ_CONTROL_TIMINGS_QUORUM_WAIT", environment(pods({"control": {"quorumWaitSeconds": 0}})["control"]))

    def test_a_resize_restarts_no_pod(self) -> None:
        three, five = (pods({"control": {"replicas": count}}) for count in [3, 5])
        self.assertEqual((three["control"], three["broker"]), (five["control"], five["broker"]))

    def test_every_job_has_a_deadline(self) -> None:
        found = [each["spec"] for each in render(EVERYTHING).values() if each["kind"] in {"Job", "CronJob"}]
        self.assertEqual(len(found), 4)
        for spec in found:
            self.assertIn("activeDeadlineSeconds", spec["jobTemplate"]["spec"] if "jobTemplate" in spec else spec)

    def test_without_hooks_only_the_jobs_differ_between_renderings(self) -> None:
        values = {**RENDERED_ONLY, "apply": {"file": "[tenants.acme]"}}
        # The default value avoids the cache.
        first, second = render(values), render({**values, "nameOverride": ""})
        self.assertNotIn("helm.sh/hook", json.dumps(first))
        differing = [each for name, each in first.items() if second.get(name) != each]
        self.assertEqual({each["metadata"]["labels"][COMPONENT] for each in differing}, {"resize", "apply"})
        for job in differing:
            self.assertNotIn(f"Job/{job['metadata']['name']}", second)
            self.assertEqual(job["metadata"]["annotations"]["argocd.argoproj.io/hook"], "Sync")
            self.assertIn("ttlSecondsAfterFinished", job["spec"])
        self.assertEqual(set(jobs({"control": {"resize": False}})), {"resize"})
        self.assert_rejected({"hooks": False}, "existingSecret is needed")

    def test_the_apply_job_gets_the_file_and_only_it_gets_the_secrets(self) -> None:
        variable = {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "backend", "key": "password"}}}
        text = '[tenants.acme]\n# {{ "not a template" }} \n'
        values = {"apply": {"file": text, "files": {"ca.pem": "text"}, "extraEnv": [variable]}}
        found = pods(values)
        self.assertEqual([name for name, pod in found.items() if variables(pod, "PASSWORD")], ["apply"])
        path = Path(container(found["apply"])["command"][-1])
        self.assertEqual(mounted(found["apply"], str(path.parent))["configMap"], {"name": "revoq-apply"})
        self.assertEqual(render(values)["ConfigMap/revoq-apply"]["data"], {path.name: text, "ca.pem": "text"})
        self.assertNotIn(path.name, render({"apply": {"file": "#"}})["ConfigMap/revoq-apply"]["data"])
        self.assert_rejected({"apply": {"prune": True}}, "apply.file is needed")

    def test_the_apply_job_is_no_hook_and_keeps_its_log(self) -> None:
        job = jobs({"apply": {"file": "#"}})["apply"]
        self.assertNotRegex(json.dumps(job), "helm.sh/hook|HookSucceeded")
        self.assertEqual(job["spec"]["ttlSecondsAfterFinished"], 3600)

    def test_the_file_is_not_applied_during_a_restore(self) -> None:
        self.assertNotIn("apply", jobs({"apply": {"file": "#"}, "archive": {"restoreFrom": "s3://backups/revoq"}}))

    def test_an_invalid_file_is_not_retried(self) -> None:
        spec = jobs({"apply": {"file": "#"}})["apply"]["spec"]
        rule = {"action": "Ignore", "onExitCodes": {"containerName": "apply", "operator": "NotIn", "values": [2]}}
        self.assertEqual(spec["backoffLimit"], 0)
        self.assertIn({**rule, "onPodConditions": []}, spec["podFailurePolicy"]["rules"])

    def test_a_rollback_does_not_prune(self) -> None:
        own = {"secretRef": {"name": "own"}}
        values = {"apply": {"file": "#", "prune": True, "extraEnvFrom": [own]}}
        manifests = render(values)
        job = container(jobs(values)["apply"]["spec"]["template"])
        *sources, last = job["envFrom"]
        self.assertEqual(last, own)
        self.assertNotIn("--prune", job["command"])
        variable = job["command"][-1].strip("$()")
        hooks = [manifests[f"ConfigMap/{source['configMapRef']['name']}"] for source in sources]
        arguments = [(hook["metadata"]["annotations"]["helm.sh/hook"], hook["data"][variable]) for hook in hooks]
        self.assertEqual(arguments, [("pre-install,pre-upgrade", "--prune"), ("pre-rollback", "--yes")])
        self.assertIn("--prune", container(pods({**values, **RENDERED_ONLY})["apply"])["command"])

    def test_udp_on_a_tcp_port_has_its_own_service(self) -> None:
        spec = {"clusterIP": "10.0.0.1", "loadBalancerSourceRanges": ["10.0.0.0/8"]}
        service = {"type": "LoadBalancer", "annotations": {"internal": "true"}, "spec": spec, "ports": {"quic": 8883}}
        found = services({"broker": {"service": service}})
        quic = found["revoq-broker-quic"]
        self.assertEqual((ports(found["revoq-broker"]), ports(quic)), (["8883/TCP"], ["8883/UDP"]))
        self.assertEqual(quic["metadata"]["annotations"], {"internal": "true"})
        self.assertEqual(set(quic["spec"]), {"type", "loadBalancerSourceRanges", "selector", "ports"})
        for broker, udp in [
            ({"service": service, "quicService": {"enabled": False}}, "8883/UDP"),
            ({"service": {"ports": {"quic": 14567}}}, "14567/UDP"),
        ]:
            self.assertEqual(ports(services({"broker": broker})["revoq-broker"]), [udp, "8883/TCP"])

    def test_a_rollout_waits_for_each_drain(self) -> None:
        for broker, drain in [({}, 35), ({"drainSeconds": 900, "settings": {"drain_delay": "1m30s"}}, 990)]:
            spec = render({"broker": broker})["Deployment/revoq-broker"]["spec"]
            self.assertLess(drain, spec["minReadySeconds"])
            self.assertLess(spec["minReadySeconds"], spec["progressDeadlineSeconds"])
            self.assertEqual(spec["template"]["spec"]["terminationGracePeriodSeconds"], drain + 86)
            self.assertEqual(container(spec["template"])["readinessProbe"]["httpGet"]["path"], "/readyz?ignore=shutdown")

    def test_the_autoscaler_starts_from_the_minimum(self) -> None:
        for omits, expected in [(False, 3), (True, None)]:
            manifests = render({"broker": {"replicas": 3, "replicasMax": 9, "omitReplicas": omits}})
            self.assertEqual(manifests["Deployment/revoq-broker"]["spec"].get("replicas"), expected)

    def test_containers_take_variables_and_volumes(self) -> None:
        secret = {"secretKeyRef": {"name": "own", "key": "own"}}
        extra = {
            "extraEnv": [{"name": "REVOQ_CONTROL_SECRET", "valueFrom": secret}],
            "extraEnvFrom": [{"secretRef": {"name": "own"}}],
            "extraVolumes": [{"name": "own", "secret": {"secretName": "own"}}],
            "extraVolumeMounts": [{"name": "own", "mountPath": "/own"}],
        }
        found = pods({"control": extra, "broker": extra, "jobs": extra, "apply": {"file": "#"}})
        del found["test"]
        for component, pod in found.items():
            self.assertEqual(variables(pod, "REVOQ_CONTROL_SECRET"), extra["extraEnv"], component)
            self.assertEqual(container(pod)["envFrom"], extra["extraEnvFrom"])
            self.assertEqual(mounted(pod, "/own")["secret"], {"secretName": "own"})

    def test_a_listener_is_configured_and_exposed(self) -> None:
        proxied = {"kind": "ws", "listen": "[::]:9000", "origins": ["https://a&b"], "proxy_protocol": True}
        values = {"broker": {"listeners": {"kaa": LISTENER, "web": {**proxied, "port": 80}}}, "networkPolicy": {"enabled": True}}
        manifests = render(values)
        self.assertEqual(tomllib.loads(manifests["ConfigMap/revoq-broker"]["data"]["broker.toml"]), {"listener": [LISTENER, proxied]})
        self.assertEqual(ports(manifests["Service/revoq-broker"]), ["8884/TCP", "8883/TCP"])
        self.assertEqual(ports(manifests["Service/revoq-broker-proxy"]), ["80/TCP"])
        rules = manifests["NetworkPolicy/revoq-broker"]["spec"]["ingress"]
        self.assertEqual([[port["port"] for port in rule["ports"]] for rule in rules], [["mesh"], ["kaa", "tls"], ["web"]])
        pod = manifests["Deployment/revoq-broker"]["spec"]["template"]
        self.assertIn({"name": "kaa", "containerPort": 8884, "protocol": "TCP"}, container(pod)["ports"])
        self.assertEqual(environment(pod)["REVOQ_BROKER_CONFIG"], "/etc/revoq/broker.toml")
        self.assertNotEqual(pod["metadata"], pods({"broker": {"listeners": {"kaa": LISTENER}}})["broker"]["metadata"])
        self.assert_rejected({"broker": {"listeners": {"kaa": {**LISTENER, "listen": "[::]:8883"}}}}, "uses already")
        self.assert_rejected({"broker": {"listeners": {"mesh": LISTENER}}}, "mesh")

    def test_a_name_override_is_like_another_release_name(self) -> None:
        def renamed(values: Object) -> str:
            text = json.dumps(render({**EVERYTHING, "existingSecret": "own", **values}), sort_keys=True)
            # These suffixes are random.
            return re.sub(r'(-apply|_HOOKS)[-_]\w{8}"', r'\1"', text)

        other = renamed({"fullnameOverride": "other"})
        self.assertNotRegex(other, r'/revoq-\w+"|revoq-control[-.]|instance": "revoq"')
        self.assertEqual(renamed({"nameOverride": "mqtt"}), renamed({"fullnameOverride": "revoq-mqtt"}))

    def test_every_object_names_its_namespace(self) -> None:
        for name, manifest in render(EVERYTHING).items():
            self.assertEqual(manifest["metadata"].get("namespace"), "default", name)

    def test_every_service_takes_annotations_a_spec_and_a_node_port(self) -> None:
        own = {"annotations": {"own": "true"}, "spec": {"sessionAffinity": "ClientIP"}}
        single, several = ({**own, "type": "NodePort", **port} for port in [{"nodePort": 30000}, {"nodePorts": {"tls": 30000}}])
        found = services({
            "control": {"service": own, "adminService": single, "revocationService": single, "web": {"tlsSecret": "web", "service": single}},
            "broker": {"service": several, "proxyService": {**several, "ports": {"tls": 443}}},
        })
        self.assertEqual(len(found), 6)
        for name, service in found.items():
            self.assertEqual((service["metadata"]["annotations"], service["spec"]["sessionAffinity"]), ({"own": "true"}, "ClientIP"))
            self.assertEqual(service["spec"]["ports"][0].get("nodePort"), None if name == "revoq-control" else 30000)
        self.assert_rejected({"broker": {"service": {"nodePorts": {"wss": 30000}}}}, "not a port of that Service")

    def test_the_admin_service_shows_the_client_and_needs_no_quorum(self) -> None:
        policy = {"enabled": True, "adminFrom": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}
        for service, expected in [
            ({"type": "LoadBalancer"}, ("Local", True)),
            ({"type": "ClusterIP", "spec": {"publishNotReadyAddresses": False}}, (None, False)),
        ]:
            spec = services({"control": {"adminService": service}, "networkPolicy": policy})["revoq-admin"]["spec"]
            self.assertEqual((spec.get("externalTrafficPolicy"), spec["publishNotReadyAddresses"]), expected)

    def test_the_certificate_has_the_fully_qualified_name(self) -> None:
        name = "revoq-broker.default.svc.cluster.local"
        self.assertIn(name, environment(pods({})["broker"])["REVOQ_BROKER_TLS_NAMES"].split(","))
        self.assertIn(name, render(EVERYTHING)["Certificate/revoq-broker"]["spec"]["dnsNames"])

    def test_istio_parses_only_plain_http(self) -> None:
        found = services(EVERYTHING).values()
        parsed = [port for each in found for port in each["spec"]["ports"] if re.match("(grpc|http2?)(-|$)", port["name"])]
        self.assertEqual({port["targetPort"] for port in parsed}, {"http", "revocation"})


if __name__ == "__main__":
    unittest.main()
