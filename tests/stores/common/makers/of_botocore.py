"""The files and variables of the AWS CLI, and botocore, which reads them for it."""

import hashlib
import json
import os
import re
import socket
from functools import partial
from pathlib import Path
from urllib.parse import parse_qs

from harness import Case, Outcome, Seen, http_answer, http_request, listen

FAR = "2099-01-01T00:00:00Z"
PORTS = range(9001, 9006)
PROXY, CONTAINER = "http://127.0.0.1:9000", "http://127.0.0.1:9000/container"
REGIONS = ["us-east-1", "eu-central-2", "us-gov-west-1", "cn-north-1", "eusc-de-east-1", "ap-southeast-2"]
PARTITIONS = {"us-gov-west-1": "aws-us-gov", "cn-north-1": "aws-cn", "eusc-de-east-1": "aws-eusc"}
Settings = dict[str, "str | dict[str, str]"]


def session(key: str) -> dict[str, str]:
    key = key.upper().replace("-", "_").ljust(16, "0")
    return {"AccessKeyId": key, "SecretAccessKey": "SECRET", "SessionToken": "t", "Token": "t", "Expiration": FAR}


class Tool:
    def __init__(self, folder: Path, home: Path) -> None:
        # botocore finds the logins of SSO when it is imported.
        os.environ["HOME"] = str(home)
        import botocore.loaders
        import botocore.session

        self.new_session, self.loader = botocore.session.Session, botocore.loaders.create_loader()
        self.seen = Seen()
        for port in [9000, *PORTS]:
            listen(("127.0.0.1", port), partial(self.serve, port))

    def serve(self, port: int, connection: socket.socket) -> None:
        report = self.seen.reporter()
        start, headers, body = http_request(connection)
        signed = re.findall(r"Credential=([^/]*)/\d+/([^/]*)/", headers.get("authorization", ""))
        if "federation" in start or "portal.sso" in start:
            report("sso", True)
        elif start.startswith("CONNECT"):
            # Without a region of its own, and for us-east-1, botocore takes the global names of the same servers.
            report(start.replace(".us-east-1.amazonaws", ".amazonaws"), True)
        elif start == "GET /container":
            report(("container", headers.get("authorization")), False)
            return http_answer(connection, 200, json.dumps(session("CONTAINER")))
        elif "Action=" in start + body:
            asked = {name: values[0] for name, values in parse_qs(body or start.partition("?")[2]).items()}
            action, role = asked["Action"], asked["RoleArn"]
            report((port, action, role, asked.get("ExternalId"), asked.get("WebIdentityToken"), signed), False)
            fields = "".join(f"<{k}>{v}</{k}>" for k, v in session(role.rpartition("/")[2]).items() if k != "Token")
            user = f"<AssumedRoleUser><Arn>{role}</Arn></AssumedRoleUser>"
            result = f"<{action}Result><Credentials>{fields}</Credentials>{user}</{action}Result>"
            return http_answer(connection, 200, f"<{action}Response>{result}</{action}Response>")
        else:
            report((port, start.partition("/bucket/")[0], signed, headers.get("x-amz-security-token")), True)
        http_answer(connection, 403, "<Error><Code>AccessDenied</Code></Error>")

    def ask_maker(self, case: Case) -> Outcome:
        # For dlock an empty variable is unset. Version 2 of the CLI reads AWS_REGION first.
        env = {name: value for name, value in case.env.items() if value} | {"AWS_MAX_ATTEMPTS": "1"}
        env["AWS_DEFAULT_REGION"] = env.get("AWS_REGION", env.get("AWS_DEFAULT_REGION", ""))
        os.environ.clear()
        os.environ.update({name: value for name, value in env.items() if value})
        self.seen.start()
        try:
            botocore = self.new_session()
            botocore.register_component("data_loader", self.loader)
            named = dict(arg.split("=") for arg in case.args)
            region = named.get("region") or botocore.get_config_variable("region") or "us-east-1"
            botocore.set_config_variable("region", region)
            botocore.create_client("s3", endpoint_url=named.get("endpoint")).get_object(Bucket="bucket", Key="k")
        except Exception as error:  # noqa: BLE001
            return Outcome(self.seen.login(), 1, repr(error))
        raise AssertionError("the stand-ins refuse each request")

    def generate(self, case: Case) -> None:
        env, region = case.env, case.pick(*REGIONS)
        env |= {"AWS_EC2_METADATA_DISABLED": "true", "HTTPS_PROXY": PROXY}
        endpoint = lambda: f"http://127.0.0.1:{case.pick(*PORTS)}{case.pick('', '', '/')}"
        is_local = case.chance(0.75)
        names = ["default", "ci", "team a", "Prod-1"]
        config: dict[str, Settings] = {}
        credentials: dict[str, Settings] = {}
        for name in names:
            if case.chance(0.93):
                title = self.title(case, name)
                config[title], credentials[name] = self.profile(case, name, names, region, config)
                if is_local:
                    self.add_endpoints(case, config, title, endpoint)
                elif region != "cn-north-1" and case.chance(0.3):
                    flag = case.pick("use_fips_endpoint", "use_dualstack_endpoint")
                    config[title][flag] = case.pick("true", "True", "false")
                elif case.chance(0.2):
                    config[title]["s3"] = {"max_concurrent_requests": "5", "use_dualstack_endpoint": "true"}
        if case.chance(0.1):
            config["plugins"] = {"endpoint": "awscli_plugin_endpoint"}
        for variable, name, sections in [
            ("AWS_CONFIG_FILE", "config", config),
            ("AWS_SHARED_CREDENTIALS_FILE", "credentials", {k: v for k, v in credentials.items() if v}),
        ]:
            is_moved = case.chance(0.2)
            path = case.save(f"other/{name}" if is_moved else f".aws/{name}", self.ini(case, sections))
            if is_moved:
                env[variable] = case.pick(path, f"~/other/{name}", f"$HOME/other/{name}", f"~/o${{X}}r/{name}")
                env["X"] = "the"
        self.add_variables(case, names, region)
        if is_local and case.chance(0.25):
            env[case.pick("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS")] = endpoint()
        if is_local and case.chance(0.04):
            env["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"] = "true"
        if not is_local and region != "cn-north-1" and case.chance(0.2):
            env[case.pick("AWS_USE_FIPS_ENDPOINT", "AWS_USE_DUALSTACK_ENDPOINT")] = case.pick("true", "false")
        case.args = [f"endpoint={endpoint()}"] * (is_local and case.chance(0.15))
        case.args += [f"region={region}"] * case.chance(0.1)
        case.url = f"s3://bucket/locks?{'&'.join(case.args)}".rstrip("?")
        case.warning = "dlock takes no settings from the files"

    def title(self, case: Case, name: str) -> str:
        if name == "default":
            return case.pick("default", "default", "default", "profile default")
        quoted = case.pick(f'"{name}"', f"'{name}'") if " " in name or case.chance(0.05) else name
        # The last one is a common mistake, which botocore ignores.
        return case.random.choices([f"profile {quoted}", f"profile  {quoted}", name], [20, 1, 1])[0]

    def profile(
        self, case: Case, name: str, names: list[str], region: str, config: dict[str, Settings]
    ) -> tuple[Settings, Settings]:
        """Returns the settings of a profile in the config file and in the credentials file."""
        in_config: Settings = {"output": "json", "region": region}
        in_credentials: Settings = {}
        label = name.replace(" ", "")
        arn = f"arn:{PARTITIONS.get(region, 'aws')}:iam::123456789012:role/role-{label}"
        kinds = ["keys"] * 5 + ["config keys", "process", "process", "role", "role", "web", "sso", "source"]
        for kind in case.random.sample(kinds, case.pick(0, 1, 1, 1, 1, 2, 2)):
            section = in_credentials if kind == "keys" or kind != "config keys" and case.chance(0.15) else in_config
            if kind.endswith("keys"):
                section["aws_access_key_id"] = f"{kind[0]}-{label}"
                section |= {"aws_secret_access_key": "SECRET/+=#;x"} if case.chance(0.97) else {}
                section |= {case.pick("aws_session_token", "aws_security_token"): "t=="} if case.chance(0.3) else {}
            elif kind == "process":
                path = case.home / f"my keys/{label}.json"
                case.files[path] = json.dumps({"Version": 1, **session(f"process-{label}")})
                section["credential_process"] = "cat " + case.pick(
                    f'"{path}"', f"'{path}'", str(path).replace(" ", "\\ ")
                )
            elif kind == "role":
                section |= {"role_arn": arn, "source_profile": case.pick(*names)}
                section |= {"external_id": "id-7", "duration_seconds": "900"} if case.chance(0.3) else {}
            elif kind == "source":
                section |= {"role_arn": arn, "credential_source": "EcsContainer"}
            elif kind == "web":
                case.files[case.home / label] = f"a.b.{label}"
                section |= {"role_arn": arn, "web_identity_token_file": str(case.home / label)}
            else:
                login = {"sso_start_url": "https://example.com/start", "sso_region": "eu-west-1"}
                section |= {"sso_account_id": "123456789012", "sso_role_name": "ci"}
                section |= {"sso_session": "work"} if case.chance(0.5) else dict(login)
                config["sso-session work"] = dict(login)
                for cached in ["work", login["sso_start_url"]]:
                    path = case.home / f".aws/sso/cache/{hashlib.sha1(cached.encode()).hexdigest()}.json"
                    case.files[path] = json.dumps({"accessToken": "t", "expiresAt": FAR})
        return in_config, in_credentials

    def add_endpoints(self, case: Case, config: dict[str, Settings], title: str, endpoint) -> None:
        if case.chance(0.8):
            config[title]["endpoint_url"] = endpoint()
        if case.chance(0.35):
            config[title]["services"] = "local"
            services = case.pick(["s3"], ["s3", "sts"], ["dynamodb", "s3"], ["sts"])
            config["services local"] = {
                name: {"endpoint_url": endpoint().rstrip("/") + case.pick("", "", "/A/b")} for name in services
            }
        if case.chance(0.1):
            config[title]["s3"] = {"endpoint_url": endpoint(), "region": "ignored"}

    def add_variables(self, case: Case, names: list[str], region: str) -> None:
        env = case.env
        if case.chance(0.6):
            env[case.pick("AWS_PROFILE", "AWS_PROFILE", "AWS_DEFAULT_PROFILE")] = case.pick(*names * 4, "typo", "")
        if case.chance(0.02):
            env |= {"AWS_PROFILE": "ci", "AWS_DEFAULT_PROFILE": "default"}
            case.is_odd, case.warning = True, None
            # If dlock can do without the files, it warns and takes no region from them.
            env["AWS_DEFAULT_REGION"] = region
        # Without a region, a role of another partition would be asked for at the wrong STS.
        if case.chance(0.3) or region in PARTITIONS:
            env[case.pick("AWS_REGION", "AWS_DEFAULT_REGION")] = region
        if case.chance(0.2):
            env["AWS_ACCESS_KEY_ID"] = case.pick("variables", "variables", "")
            env |= {"AWS_SECRET_ACCESS_KEY": "SECRET"} if case.chance(0.9) else {}
            env |= {case.pick("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"): "t"} if case.chance(0.4) else {}
        if case.chance(0.15):
            case.files[case.home / "oidc"] = "a.b.variables"
            env["AWS_WEB_IDENTITY_TOKEN_FILE"] = str(case.home / "oidc")
            arn = f"arn:{PARTITIONS.get(region, 'aws')}:iam::123456789012:role/web"
            env |= {"AWS_ROLE_ARN": arn} if case.chance(0.9) else {}
        if case.chance(0.6):
            env["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = CONTAINER
            env |= {"AWS_CONTAINER_AUTHORIZATION_TOKEN": "pod"} if case.chance(0.3) else {}
        if case.chance(0.05):
            case.files[case.home / ".boto"] = (
                "[Credentials]\naws_access_key_id = boto\naws_secret_access_key = SECRET\n"
            )

    def ini(self, case: Case, sections: dict[str, Settings]) -> str:
        """Returns a file in one of the styles that people write."""
        indent, equals = case.pick("", "", "", "  ", "\t"), case.pick(" = ", " = ", "=", ": ", "\t= ")
        spell = case.pick(str, str, str, str.upper)
        lines = ["# made by hand"] * case.chance(0.2)
        for title, settings in case.random.sample(list(sections.items()), len(sections)):
            lines.append(f"[{title}]" + case.pick(*[""] * 6, " # a comment", "; old", " "))
            for name, value in settings.items():
                if case.chance(0.08):
                    lines.append(case.pick("", "# region = old", "  ; [old]", "   "))
                if isinstance(value, dict):
                    lines += [f"{indent}{name} ="] + [f"{indent}  {k} = {v}" for k, v in value.items()]
                else:
                    lines.append(f"{indent}{spell(name)}{equals}{value}{case.pick(*[''] * 9, ' ')}")
            lines += [""] * case.chance(0.7)
        if lines and case.chance(0.04):
            at = case.random.randrange(len(lines))
            lines.insert(at, case.pick(lines[at], "export SECRET", "[broken"))
            case.is_odd = True
        return "\n".join(lines) + "\n"
