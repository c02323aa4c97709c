"""Tests of the statistics, the parsers and the published page. A unit test of xtask runs them."""

import argparse
import contextlib
import io
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

from runner.processes import Failure

from . import delay_line, drivers, figures, loads, publish, security
from .run import Run

PRODUCER_OUTPUT = """\
1200 records sent, 240.0 records/sec (0.03 MB/sec), 9.1 ms avg latency, 80.0 ms max latency.
5000 records sent, 2500.000000 records/sec (0.31 MB/sec), 8.20 ms avg latency, 80.00 ms max \
latency, 4 ms 50th, 31 ms 95th, 62 ms 99th, 79 ms 99.9th.
"""
CONSUMER_OUTPUT = """\
start.time, end.time, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, \
rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec
2026-01-01 10:00:00:000, 2026-01-01 10:00:02:000, 2.9297, 1.4648, 3000, 1500.0000, 500, 1500, \
1.9531, 2000.0000
"""


def results(load, **turns):
    """Each keyword is a system, with its metrics in each turn."""
    return {
        "setup": {
            "arguments": [],
            "turns": 1,
            "transaction_turns": 3,
            "seconds": 30,
            "hardware": {"cpu": "Z80", "cores": 2, "memory_gib": 8},
            "versions": {"kafka": "4", "java": "17"},
            "disk": {"sustained_mb_per_s": 900, "seconds": 12, "synced_4_kib_appends_per_s": 5000},
        },
        "warm_up": {"is_stable": False, "seconds": 120},
        "is_complete": True,
        "measurements": [
            {"driver": "native", "load": load, "system": system, "metrics": metrics}
            for system, each in turns.items()
            for metrics in each
        ],
        "errors": [],
    }


def rates(*values):
    return [{"records_per_s": value, "mb_per_s": value} for value in values]


def figure(run, metric, system):
    load = run["measurements"][0]["load"]
    return figures.summarise(run)["native", load, metric, system]


class Statistics(unittest.TestCase):
    def test_a_percentile_has_the_nearest_rank(self):
        histogram = [[900, 1], [10, 50], [20, 49]]
        self.assertEqual([figures.percentile(histogram, p) for p in (50, 99, 100)], [10, 20, 900])
        self.assertEqual(figures.percentile([[7, 1]], 50), 7)
        for slow, wanted in ((41, 1), (42, 9)):
            self.assertEqual(figures.percentile([[1, 41_000 - slow], [9, slow]], 99.9), wanted)
        self.assertRaises(ValueError, figures.percentile, [], 50)

    def test_warm_means_a_stable_rate_and_a_quiet_compiler(self):
        self.assertTrue(figures.is_warm(rates(10, 95, 100, 109)))
        self.assertFalse(figures.is_warm(rates(100, 100)))
        self.assertFalse(figures.is_warm(rates(85, 100, 105)))
        compiling = {"records_per_s": 100, "jit_percent": 30}
        self.assertFalse(figures.is_warm([*rates(100, 100), compiling]))

    def test_a_ratio_compares_medians(self):
        run = results("small", kafka=rates(10, 90, 20), replicated=rates(50, 70, 1))
        line = figure(run, "records_per_s", "replicated").to_json()
        wanted = {"value": 50, "min": 1, "max": 70, "ratio": 2.5, "target_ratio": 4, "ok": False}
        self.assertEqual({key: line[key] for key in wanted}, wanted)

    def test_without_kafka_only_absolute_targets_are_judged(self):
        self.assertIsNone(figure(results("small", fsync=rates(1)), "records_per_s", "fsync").ok)
        for load in set(figures.HEADLINE) - {"java"}:
            for pause, ok in ((250, True), (251, False)):
                run = results(load, fsync=[{"gap_ms": pause, "records_per_s": 20_000}])
                self.assertIs(figure(run, "gap_ms", "fsync").ok, ok)

    def test_bulk_loads_are_judged_by_the_machines_limit(self):
        for load in ("bulk", "consume"):
            for limit, ok in ((100, True), (101, False)):
                run = results(load, fsync=[loads.against_limit({"mb_per_s": 90}, limit)])
                self.assertIs(figure(run, "limit_percent", "fsync").ok, ok)

    def test_fsync_is_compared_with_the_syncing_kafka_unless_a_target_names_the_other(self):
        def turn(cpu):
            return [{"records_per_s": figures.STEADY_RATE, "cpu_percent": cpu}]

        run = results("steady", kafka=turn(40), fsync=turn(30), **{"kafka-fsync": turn(60)})
        ours = figure(run, "cpu_percent", "fsync")
        self.assertEqual((ours.ratio, ours.ok, ours.note), (0.5, False, "at 0.75×"))

    def test_a_ratio_to_a_compiling_kafka_is_marked(self):
        for percent, cell in ((10, "4, **2×**"), (11, "4, **2×** †")):
            kafka = [{"records_per_s": 2, "jit_percent": percent}]
            run = results("small", kafka=kafka, replicated=rates(4))
            self.assertEqual(publish.cell(figure(run, "records_per_s", "replicated")), cell)

    def test_every_target_has_a_row(self) -> None:
        for load, metric, _ in figures.TARGETS:
            self.assertIn(metric, figures.LOADS[load][1])

    def test_latency_counts_only_at_a_rate_that_both_sustain(self):
        full = figures.STEADY_RATE
        for theirs, ours, ok in ((full, full, True), (1, full, None), (full, 1, False)):
            kafka = [{"records_per_s": theirs, "p99_ms": 9}]
            run = results("steady", kafka=kafka, fsync=[{"records_per_s": ours, "p99_ms": 2}])
            self.assertIs(figure(run, "p99_ms", "fsync").ok, ok)

    def test_a_load_that_failed_once_has_no_figure(self):
        run = results("small", kafka=rates(1, 1), fsync=rates(2))
        run["errors"] = [{"driver": "native", "loads": ["small"], "system": "fsync", "error": "x"}]
        lines = [line for line in figures.lines(run) if "fsync" in line["case"]]
        self.assertEqual([(line["metric"], line["ok"]) for line in lines], [("passed", False)])
        self.assertIn(
            "| 1 (1 to 1) |  |  | failed |", publish.table(run, figures.summarise(run))[2]
        )

    def test_figures_have_three_significant_digits(self):
        shown = [figures.show(value) for value in (1234567, 99.96, 12.345, 1 / 3, 0)]
        self.assertEqual(shown, ["1,230,000", "100", "12.3", "0.333", "0"])


class Parsers(unittest.TestCase):
    def test_the_producers_total_is_read_and_not_its_progress(self):
        wanted = drivers.Transfer(5000, 2, {"p50_ms": 4, "p99_ms": 62})
        self.assertEqual(drivers.from_producer_tool(PRODUCER_OUTPUT), wanted)
        self.assertRaises(Failure, drivers.from_producer_tool, PRODUCER_OUTPUT.splitlines()[0])

    def test_the_consumers_time_excludes_the_rebalance(self):
        wanted = drivers.Transfer(3000, 1.5, {})
        self.assertEqual(drivers.from_consumer_tool(CONSUMER_OUTPUT), wanted)
        self.assertRaises(Failure, drivers.from_consumer_tool, CONSUMER_OUTPUT + "WARNING: Exiting")


class Page(unittest.TestCase):
    def test_publishing_replaces_only_the_marked_part(self):
        run = results("small", kafka=rates(10, 20, 40), replicated=rates(40))
        with tempfile.TemporaryDirectory() as folder:
            page = Path(folder, publish.PAGE)
            page.write_text(f"before\n{publish.PLAIN.begin}\nstale\n{publish.PLAIN.end}\nafter\n")
            plot, _ = publish.publish(run, page.parent)
            text = page.read_text()
            bars = [box for box in ElementTree.parse(plot).iter() if box.get("height") == "13"]
            self.assertRaises(Failure, publish.publish, run | {"is_complete": False}, page.parent)
        self.assertTrue(text.startswith("before\n") and text.endswith("\nafter\n"))
        self.assertNotIn("stale", text)
        target = "`replicated` at least 4×, missed"
        self.assertIn(f"| 20 (10 to 40) |  | 40, **2×** |  | {target} |", text)
        widths = [float(bar.get("width")) / publish.BARS_WIDTH for bar in bars]
        self.assertEqual(widths, [0.5, 1])

    def test_transactions_are_published_alone(self) -> None:
        kafka = [{"transactions_per_s": 100, "visible_p99_ms": 10}]
        ours = [{"transactions_per_s": 200, "visible_p99_ms": 6}]
        plain, part = f"{publish.PLAIN.begin}\nkept\n{publish.PLAIN.end}\n", publish.TRANSACTIONAL
        with tempfile.TemporaryDirectory() as folder:
            page = Path(folder, publish.PAGE)
            page.write_text(f"{plain}{part.begin}\n{part.end}\n")
            written = publish.publish(
                results("txn-16x1", kafka=kafka, replicated=ours), page.parent
            )
            text = page.read_text()
        names = ["transactions-throughput.svg", "transactions-latency.svg", publish.PAGE]
        self.assertEqual([path.name for path in written], names)
        self.assertTrue(text.startswith(plain))
        self.assertIn("| 100 |  | 200, **2×** |  | `replicated` at least 2× |", text)
        self.assertIn("| 10 |  | 6, **0.6×** |  | `replicated` at most 0.5×, missed |", text)

    def test_one_run_publishes_both_tables_each_with_its_turns(self) -> None:
        run = results("bulk", kafka=[{"mb_per_s": 9, "deleted_percent": 0}])
        run["measurements"] += results("txn-1x1", kafka=[{"transactions_per_s": 5}])["measurements"]
        run["setup"]["arguments"] = ["--dir", "/some where", "--drivers", "native"]
        with tempfile.TemporaryDirectory() as folder:
            page, parts = Path(folder, publish.PAGE), (publish.PLAIN, publish.TRANSACTIONAL)
            page.write_text("".join(f"{part.begin}\n{part.end}\n" for part in parts))
            publish.publish(run, page.parent)
            plain, transactional = page.read_text().split(publish.PLAIN.end)
        self.assertIn("`cargo xtask bench kafka --drivers native`", plain)
        self.assertIn("a single turn", plain)
        self.assertIn("deleted nothing in `bulk` with `kafka`", plain)
        self.assertIn("256 KiB, 30 s | native | throughput, MB/s | 9 |", plain)
        self.assertIn("the median of 3 turns", transactional)


class Harness(unittest.TestCase):
    def test_a_run_goes_on_after_a_failed_and_a_skipped_load(self) -> None:
        wanted = {"small", "bulk", "links"}
        stage = loads.Stage(mock.Mock(), mock.Mock(), mock.Mock(), {}, 1, wanted, mock.Mock())
        options = argparse.Namespace(loads=wanted, systems=["fsync"], drivers=["native"])
        options.turns = options.transaction_turns = 1
        with (
            contextlib.ExitStack() as stack,
            contextlib.redirect_stderr(io.StringIO()),
            mock.patch("kafka_bench.run.Links", side_effect=Failure("no rights")),
            mock.patch("os.sync"),
            mock.patch("kafka_bench.machine.sustained_mb_per_s", return_value=3),
            mock.patch.object(Run, "_setup", return_value={}),
            mock.patch.object(Run, "_enter", return_value=stage),
            mock.patch.object(loads.Stage, "sustain", side_effect=[OSError("full"), *rates(1)]),
        ):
            options.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            run = Run(options, stack)
            run.measure()
        self.assertEqual(figures.failed(run.results), {("native", "small", "fsync")})
        self.assertEqual([each["load"] for each in run.results["measurements"]], ["bulk"])
        self.assertEqual(run.results["skipped"], {"links": "no rights"})
        self.assertTrue(run.results["is_complete"])

    def test_the_first_turn_beside_kafka_does_not_count(self):
        stage = loads.Stage(mock.Mock(), mock.Mock(), mock.Mock(), {}, 1, {"small"}, mock.Mock())
        options = argparse.Namespace(loads=["small"], systems=["kafka"], drivers=["native"])
        options.turns = options.transaction_turns = options.warm_seconds = 2
        with (
            contextlib.ExitStack() as stack,
            contextlib.redirect_stderr(io.StringIO()),
            mock.patch.object(Run, "_setup", return_value={}),
            mock.patch.object(Run, "_warm_up"),
            mock.patch.object(Run, "_enter", return_value=stage),
            mock.patch.object(loads.Stage, "sustain", side_effect=rates(1, 2, 3)),
        ):
            options.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            run = Run(options, stack)
            run.measure()
        self.assertEqual([each["metrics"] for each in run.results["measurements"]], rates(2, 3))

    def test_the_delay_line_returns_whole_packets_in_order_after_the_delay(self) -> None:
        ours, device = socket.socketpair(type=socket.SOCK_DGRAM)
        words = [sys.executable, delay_line.__file__, str(device.fileno()), "0.01"]
        with ours, device, subprocess.Popen(words, pass_fds=[device.fileno()]) as line:
            try:
                ours.settimeout(60)
                for packets in ([b"a" * 1000, b"b"], [b"c", b"d" * 500, b"e"]):
                    sent = time.monotonic()
                    for packet in packets:
                        ours.send(packet)
                    self.assertEqual([ours.recv(2000) for _ in packets], packets)
                    self.assertGreaterEqual(time.monotonic() - sent, 0.01 - delay_line.TICK_SECONDS)
            finally:
                line.kill()


class Security(unittest.TestCase):
    def test_the_ratio_compares_medians_with_the_target(self):
        def turns(*rates):
            return [{"mb_per_s": rate, "cpu_s_per_gb": 1} for rate in rates]

        for secure, ok in ((turns(10, 75, 80), True), (turns(70, 74, 900), False)):
            rate, cpu = security.ratio_lines("bulk", turns(100, 90, 500), secure)
            self.assertEqual((rate["baseline"], rate["ok"]), (100, ok))
            self.assertNotIn("ok", cpu)

    def test_a_flood_fails_by_one_slow_write_a_lost_login_or_too_few_connections(self):
        quiet = {"latencies_us": [[1000, 100]]}
        good = {
            "completed": 9,
            "seconds": 1,
            "produced": {"latencies_us": [[100_000, 100]]},
            "logins": {"records": 1, "latencies_us": [[5000, 1]]},
            "lost_logins": 0,
        }
        for change, missed in (
            ({}, []),
            ({"produced": {"latencies_us": [[1000, 99], [101_000, 1]]}}, ["added_max_ms"]),
            ({"lost_logins": 1}, ["valid_logins"]),
            ({"logins": {"records": 0, "latencies_us": []}}, ["valid_logins"]),
            ({"completed": 5}, []),
            ({"completed": 4}, ["flood"]),
        ):
            lines = security.flood_lines("scram", 9, quiet, good | change)
            self.assertEqual([line["metric"] for line in lines if not line["ok"]], missed)
