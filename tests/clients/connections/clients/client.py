"""The Python client for balancers.py: client.py URL NAME. README.md describes a round."""

import sys
import threading
import time

from kubernetes import client, watch

URL, NAME = sys.argv[1:]
seen = set()


def report(action, error):
    sys.stdout.write(f"{action}: {getattr(error, 'status', None) or type(error).__name__}\n")


def follow(version):
    while True:
        try:
            options = {"resource_version": version, "field_selector": f"metadata.name={NAME}"}
            for event in watch.Watch().stream(api.list_namespaced_config_map, "default", **options):
                version = event["object"].metadata.resource_version
                seen.add(event["object"].data["round"])
        except Exception as error:
            report("watch", error)
            if getattr(error, "status", None) == 410:
                version = None
            time.sleep(0.5)


def build_config_map(number):
    return {"metadata": {"name": NAME}, "data": {"round": number, "text": "x" * 20_000}}


def run_round(number):
    try:
        api.create_namespaced_config_map("default", build_config_map(number), _headers={"Impersonate-User": "nobody"})
        print("forbidden write: accepted")
    except Exception as error:
        if getattr(error, "status", None) != 403:
            report("forbidden write", error)

    api.replace_namespaced_config_map(NAME, "default", build_config_map(number), _request_timeout=30)
    deadline = time.monotonic() + 30
    while number not in seen and time.monotonic() < deadline:
        time.sleep(0.02)
    if number not in seen:
        print("watch: no event")


configuration = client.Configuration(host=URL)
configuration.verify_ssl = False
api = client.CoreV1Api(client.ApiClient(configuration, "Authorization", "Bearer admin"))
created = api.create_namespaced_config_map("default", build_config_map("none"))
threading.Thread(target=follow, args=[created.metadata.resource_version], daemon=True).start()
for line in sys.stdin:
    try:
        run_round(line.strip())
    except Exception as error:
        report("write", error)
    sys.stdout.write("done\n")
