"""The files in deploy/monitoring, and helpers to read metrics."""

import json
from pathlib import Path

import yaml
from prometheus_client.parser import text_string_to_metric_families

ROOT = Path(__file__).resolve().parent.parent
DEPLOY = ROOT / "deploy" / "monitoring"


def alert_rules() -> list[dict[str, str]]:
    return [
        rule
        for group in yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"]
        for rule in group["rules"]
    ]


def queries() -> list[str]:
    """Return the PromQL of all alerts, panels and dashboard variables, with the variables replaced."""
    dashboard = json.loads((DEPLOY / "grafana-dashboard.json").read_text())
    found = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    variables = (one["query"] for one in dashboard["templating"]["list"] if one["type"] == "query")
    found += (query.removeprefix("label_values(").rpartition(",")[0] for query in variables)
    for name, value in (("$job", "swarmpy"), ("$service", ".*"), ("$__rate_interval", "1m")):
        found = [query.replace(name, value) for query in found]
    return found + [rule["expr"] for rule in alert_rules()]


def prometheus_command(directory: Path, targets: list[str], port: int) -> list[str]:
    """Write the example configuration with other targets, and return the command that runs it."""
    config = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config["rule_files"] = [str(DEPLOY / name) for name in config["rule_files"]]
    config["scrape_configs"][0]["static_configs"] = [{"targets": targets}]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    return [
        "prometheus",
        f"--config.file={directory / 'prometheus.yml'}",
        f"--storage.tsdb.path={directory / 'data'}",
        f"--web.listen-address=127.0.0.1:{port}",
    ]


def values(text: str, name: str, **labels: str) -> list[float]:
    """Return the values of the series of a scrape that have this name and these labels."""
    samples = (sample for family in text_string_to_metric_families(text) for sample in family.samples)
    return [one.value for one in samples if one.name == name and labels.items() <= one.labels.items()]
