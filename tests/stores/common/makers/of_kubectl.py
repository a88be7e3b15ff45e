"""Kubeconfigs and the service account of a pod, and kubectl."""

import base64
import json
import re
import shutil
import socket
import ssl
import subprocess
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from harness import Case, Outcome, Seen, http_answer, http_request, listen

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
POD_PORT, PROXY_PORT, PORTS = 443, 3128, range(6443, 6447)
NAMES = ["kind-kind", "kubernetes-admin@kubernetes", "arn:aws:eks:eu-west-1:123456789012:cluster/prod", "gke_p_z_c"]


class Tool:
    def __init__(self, folder: Path, home: Path) -> None:
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
        for name, more in [("ca", ""), ("server", signed), ("client", signed)]:
            words = f"{new} -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
            subprocess.run(words.split(), cwd=folder, check=True, capture_output=True)
        self.pem = {name: (folder / name).read_text() for name in ["ca.crt", "client.crt", "client.key"]}
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(folder / "server.crt", folder / "server.key")
        self.tls.load_verify_locations(folder / "ca.crt")
        self.tls.verify_mode = ssl.CERT_OPTIONAL
        self.seen = Seen()
        for port in [POD_PORT, *PORTS]:
            listen(("127.0.0.1", port), partial(self.serve, port))
        listen(("127.0.0.1", PROXY_PORT), self.serve_as_proxy)

    def serve(self, port: int, plain: socket.socket) -> None:
        report = self.seen.reporter()
        with self.tls.wrap_socket(plain, server_side=True) as connection:
            start, headers, _ = http_request(connection)
            if found := re.search(r" (.*)/apis?/.*namespaces/([^/]*)/", start):
                report((port, *found.groups(), headers.get("authorization"), bool(connection.getpeercert())), True)
            http_answer(connection, 403, "{}")

    def serve_as_proxy(self, connection: socket.socket) -> None:
        report = self.seen.reporter()
        report(http_request(connection)[0], True)
        http_answer(connection, 403, "")

    def ask_maker(self, case: Case) -> Outcome:
        # This verb needs no discovery.
        return self.seen.run(["kubectl", "create", "configmap", "k", *case.args], case.env, case.home)

    def generate(self, case: Case) -> None:
        is_pod = case.chance(0.3)
        shutil.rmtree(ACCOUNT, ignore_errors=True)
        if is_pod:
            case.env |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(POD_PORT)}
            case.env |= {"POD_NAMESPACE": "downward"} if case.chance(0.15) else {}
            if case.chance(0.9):
                case.files |= {
                    ACCOUNT / "token": "pod",
                    ACCOUNT / "namespace": "pods",
                    ACCOUNT / "ca.crt": self.pem["ca.crt"],
                }
        if case.chance(0.2):
            case.env[case.pick("HTTPS_PROXY", "https_proxy")] = f"http://127.0.0.1:{PROXY_PORT}"
        way = case.pick("home", "home", "list", "list", "url", *["none"] * 3 * is_pod)
        parameters = {}
        if way == "home" or way != "none" and case.chance(0.3):
            case.save(".kube/config", self.kubeconfig(case, ".kube", is_pod))
        if way == "list":
            paths = [
                case.save(f"d{n}/config", self.kubeconfig(case, f"d{n}", is_pod)) for n in range(case.pick(1, 2, 3))
            ]
            paths += case.pick([], [], [""], [str(case.home / "missing")], ["d0/config"], ["/dev/null"])
            case.random.shuffle(paths)
            case.env["KUBECONFIG"] = ":".join(paths)
        if way == "url":
            parameters["kubeconfig"] = case.save("job@2/config", self.kubeconfig(case, "job@2", is_pod))
        if way != "none" and case.chance(0.25):
            parameters["context"] = case.pick(*NAMES)
        namespace = case.pick("", "", "", "jobs")
        case.args = [f"--{name}={value}" for name, value in parameters.items()] + ["-n", namespace] * bool(namespace)
        case.url = f"kubernetes://{namespace}?{'&'.join(f'{k}={v}' for k, v in parameters.items())}".rstrip("?")

    def kubeconfig(self, case: Case, folder: str, is_pod: bool) -> str:
        if is_pod and case.chance(0.15):
            only_namespace = "current-context: x\ncontexts:\n- name: x\n  context:\n    namespace: set\n"
            return case.pick("", "apiVersion: v1\nkind: Config\nclusters: null\ncurrent-context: ''\n", only_namespace)
        names = [name for name in NAMES if case.chance(0.9)] or NAMES
        config: dict[str, Any] = {"apiVersion": "v1", "kind": "Config", "preferences": {}}
        config["clusters"] = [{"name": name, "cluster": self.cluster(case, folder)} for name in names]
        config["users"] = [
            {"name": name, "user": self.user(case, folder, f"{folder}-{n}")} for n, name in enumerate(names)
        ]
        config["contexts"] = []
        for name in names:
            context = {"cluster": case.pick(*names), "user": case.pick(*names)}
            context |= {"namespace": case.pick("team", "default", "123", "")} if case.chance(0.6) else {}
            config["contexts"].append({"name": name, "context": context})
        if case.chance(0.9):
            config["current-context"] = case.pick(*names)
        if case.chance(0.02):
            config["users"].append({"name": names[0], "user": {"token": "second"}})
        style = case.pick("yaml", "yaml", "flow", "json", "anchors", "anchors")
        if style == "json":
            return json.dumps(config, indent=case.pick(None, 2, "\t"))
        if style == "anchors":
            return self.with_anchors(case, config)
        text = yaml.safe_dump(config, default_flow_style=None if style == "flow" else False, width=case.pick(40, 1000))
        return case.pick("", "", "---\n", "# Ünïcode\n") + text + case.pick("", "", "", "---\ncurrent-context: other\n")

    def with_anchors(self, case: Case, config: dict[str, Any]) -> str:
        """Returns a file whose later contexts inherit settings of the earlier ones."""
        contexts = config.pop("contexts")
        text = yaml.safe_dump(config) + "contexts:\n"
        for number, entry in enumerate(contexts):
            lines = [f"{name}: {json.dumps(value)}  # why" for name, value in entry["context"].items()]
            if number > 0:
                lines = [line for line in lines if case.chance(0.5)]
                merged = case.pick("*c0", f"*c{number - 1}", f"[*c{number - 1}, *c0]")
                lines.insert(case.pick(0, 0, len(lines)), f"<<: {merged}")
            text += f"- name: {json.dumps(entry['name'])}\n  context: &c{number}\n"
            text += "".join(f"    {line}\n" for line in lines)
        return text

    def data(self, case: Case, folder: str, setting: str, name: str) -> dict[str, Any]:
        if case.chance(0.5):
            return {f"{setting}-data": base64.b64encode(self.pem[name].encode()).decode()}
        case.files[case.home / folder / name] = self.pem[name]
        return {setting: case.pick(name, f"./{name}", str(case.home / folder / name))}

    def cluster(self, case: Case, folder: str) -> dict[str, Any]:
        server = f"https://127.0.0.1:{case.pick(*PORTS)}{case.pick('', '', '/', '/k8s/clusters/c-1')}"
        cluster = {"server": server} | ({"proxy-url": f"http://127.0.0.1:{PROXY_PORT}"} if case.chance(0.05) else {})
        if case.chance(0.4):
            return cluster | {"insecure-skip-tls-verify": True}
        return cluster | self.data(case, folder, "certificate-authority", "ca.crt")

    def user(self, case: Case, folder: str, label: str) -> dict[str, Any]:
        user: dict[str, Any] = case.pick({}, {}, {"as-user-extra": None}, {"username": ""})
        label = label.replace("@", "")
        for kind in case.random.sample(["token", "token", "file", "certificate", "exec"], case.pick(1, 1, 1, 2)):
            if kind == "token":
                user["token"] = f"SECRET-{label}"
            elif kind == "file":
                case.files[case.home / folder / f"token{label}"] = f"file-{label}\n"
                user["tokenFile"] = f"token{label}"
            elif kind == "certificate":
                user |= self.data(case, folder, "client-certificate", "client.crt")
                user |= self.data(case, folder, "client-key", "client.key")
            else:
                version = "client.authentication.k8s.io/v1beta1"
                printed = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "%s-%s"}})
                case.files[case.home / folder / "login"] = f'#!/bin/sh\nprintf \'{printed}\' "$1" "$WHO"\n'
                env = case.pick(None, [{"name": "WHO", "value": "ann"}])
                user["exec"] = {"apiVersion": version, "command": "./login", "args": [label], "env": env}
        if case.chance(0.01):
            user["as"], case.is_odd = "admin", True
        return user
