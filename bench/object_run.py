"""One run of `ringstack bench object`: the start of the stores, and the output files."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import NamedTuple

import uvloop

from bench import ceilings, target
from bench.network import Network, client_namespace
from bench.object import Announce, ObjectBench, Plan
from bench.peers.s3 import PEERS
from bench.results import html_report
from bench.results.report import Report, run_settings, show
from core.installation import Installation

Peer = Callable[[Path], AbstractContextManager[list[target.Target]]]


class Stores(NamedTuple):
    """The stores to measure. Without `data`, Ringstack runs as a temporary cloud."""

    data: Path | None
    apis: tuple[str, ...]
    peer_names: tuple[str, ...]
    other_peer: Peer


def measure(stack: ExitStack, root: Path, stores: Stores, plan: Plan, announce: Announce) -> Report:
    """Start the stores under `root` and run all cases. The stores run until `stack` closes."""
    peer_types = {name: PEERS[name] for name in stores.peer_names}
    for peer_type in peer_types.values():
        peer_type.locate()
    networks = {}
    if plan.nodes > 1:
        stack.enter_context(client_namespace())
        for subnet, name in enumerate(["cloud", *peer_types]):
            networks[name] = Network(stack, subnet, plan.nodes, plan.delay_ms)
    announce("measuring the machine's hardware limits")
    bounds = ceilings.measure(root)
    announce("starting a cloud")
    setups = {}
    if stores.data is not None:
        targets = target.targets_of(Installation(stores.data), stores.apis, disposable=False)
    elif networks:
        targets = [stack.enter_context(target.temporary_cluster(root, networks["cloud"]))]
        setups["Ringstack"] = target.CLUSTER_SETUP
    else:
        installation = stack.enter_context(target.temporary_cloud(root / "cloud"))
        targets = target.targets_of(installation, stores.apis, disposable=True)
        setups["Ringstack"] = target.TEMPORARY_CLOUD_SETUP
    for name, peer_type in peer_types.items():
        announce(f"starting {peer_type.name}")
        store = stack.enter_context(peer_type(root / name, networks.get(name)))
        targets.append(target.PeerTarget(store))
        setups[store.name] = store.setup()
    peer_targets = stack.enter_context(stores.other_peer(root))
    runner = ObjectBench(targets + peer_targets, plan, announce)
    figures = uvloop.run(runner.run())
    file_system = ceilings.file_system_of(stores.data or root)
    settings = run_settings(plan.seconds, plan.rounds, file_system=file_system)
    settings |= {"nodes": plan.nodes, "delay_ms": plan.delay_ms, "objects": plan.objects}
    settings["peer_objects"] = plan.objects_of(target.PEER_S3)
    peer_name = "".join(each.name for each in peer_targets)
    return Report(figures, bounds, runner.memory_bytes, settings, peer_name, setups, runner.fills)


def publish(
    report: Report, *, as_json: bool, html: Path | None, svg: Path | None, json_file: Path | None
) -> None:
    """Print the report, and write it to each given file."""
    json_text = json.dumps(report.to_json(), indent=2)
    if as_json:
        print(json_text)
    else:
        show(report)
    sys.stdout.flush()
    page, chart = html_report.render(report), html_report.summary_chart(report)
    for path, text in ((json_file, json_text), (html, page), (svg, chart)):
        if path is not None:
            path.write_text(text, encoding="utf-8")
            print(f"wrote {path}", file=sys.stderr)
