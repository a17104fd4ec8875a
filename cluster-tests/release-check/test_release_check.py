"""Tests `.ci/release-check` in a small repository, whose `.ci/long` does what each test tells it to."""

import os
import pathlib
import re
import runpy
import shutil
import signal
import subprocess
import tempfile
import time
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
RUNS = list(runpy.run_path(str(ROOT / ".ci/release-check"))["RUNS"])
TIMEOUT_SECONDS = 60

LONG = f"""#!/usr/bin/env bash
cd "$(dirname "$0")/.."
[ "$1" != --list ] || {{ echo {" ".join(RUNS)} slow-link; exit; }}
echo "$2" >>"$CONTROL/calls"
[ ! -e "$CONTROL/$2" ] || . "$CONTROL/$2"
"""


class ReleaseCheck(unittest.TestCase):
    def setUp(self):
        self.control = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.clone = self.control / "clone"
        identity = {f"GIT_{role}_{field}": "test" for role in ("AUTHOR", "COMMITTER") for field in ("NAME", "EMAIL")}
        self.environment = {"PATH": os.environ["PATH"], "CONTROL": str(self.control), "TMPDIR": str(self.control)} | identity
        (self.clone / ".ci").mkdir(parents=True)
        shutil.copy(ROOT / ".ci/release-check", self.clone / ".ci")
        (self.clone / ".ci/long").write_text(LONG)
        (self.clone / ".ci/long").chmod(0o755)
        self.git("init")
        self.change(".gitignore", "/target\n")
        self.change("docs/page.md", "<!-- BEGIN figures speed -->\n")
        self.change("Cargo.toml", '[package]\nversion = "1.0.0"\n')

    def git(self, *arguments):
        return subprocess.run(["git", *arguments], cwd=self.clone, env=self.environment, capture_output=True, text=True, check=True).stdout

    def change(self, path, text="changed"):
        (self.clone / path).parent.mkdir(parents=True, exist_ok=True)
        (self.clone / path).write_text(text)
        self.git("add", "--all")
        self.git("commit", "--message", path)

    def script(self, name, commands):
        (self.control / name).write_text(commands)

    def start(self, *arguments):
        command = [self.clone / ".ci/release-check", *arguments]
        return subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def finish(self, process, status):
        """Waits for the check, and returns the runs that it started."""
        self.output = process.communicate(timeout=TIMEOUT_SECONDS)[0]
        self.assertEqual(process.returncode, status, self.output)
        calls = self.control / "calls"
        started = calls.read_text().split() if calls.exists() else []
        calls.unlink(missing_ok=True)
        return started

    def check(self, status, *arguments):
        return self.finish(self.start(*arguments), status)

    def row(self, name):
        """Returns the cells of the final table that follow the run's name."""
        return re.split(r"  +", re.search(rf"(?m)^{name}  +(.*)$", self.output)[1])

    def wait_for(self, file):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not (self.control / file).exists():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.02)

    def test_every_run_of_a_release_exists(self):
        known = subprocess.run([ROOT / ".ci/long", "--list"], capture_output=True, text=True, check=True).stdout.split()
        self.assertEqual([name for name in RUNS if name not in known], [])
        omitted_parts = [name for name in known if re.sub(r"-\d$", "", name) in RUNS and name not in RUNS]
        self.assertEqual(omitted_parts, [])

    def test_continues_after_a_failure_and_never_counts_not_run_as_passed(self):
        self.script("advisories", "echo 'not run: no network' >&2; exit 77")
        self.script("power", "echo partial >docs/evidence/power.txt; touch core; exit 3")
        self.assertEqual(self.check(1, "--since", "HEAD"), RUNS)
        self.assertEqual([self.row("advisories")[0], self.row("advisories")[-1]], ["not run", "no network"])
        self.assertEqual([self.row("power")[0], self.row("full")[0]], ["failed", "passed"])
        self.assertFalse((self.clone / "docs/evidence/power.txt").exists())
        (self.clone / "core").unlink()
        self.script("power", "")
        self.assertEqual(self.check(1), ["advisories", "power"])
        self.script("advisories", "")
        self.assertEqual(self.check(0), ["advisories"])

    def test_resumes_in_another_clone_after_an_interruption(self):
        self.script(RUNS[0], "echo 1 >docs/evidence/first.txt; echo 1 >>docs/page.md")
        self.script(RUNS[1], 'echo 2 >docs/evidence/second.txt; sleep 600 & echo $! >"$CONTROL/child"; touch "$CONTROL/busy"; wait')
        process = self.start("--since", "HEAD")
        self.wait_for("busy")
        concurrent = self.start()
        self.assertIn("another release check is running", concurrent.communicate(timeout=TIMEOUT_SECONDS)[0])
        process.send_signal(signal.SIGINT)
        self.assertEqual(self.finish(process, 130), RUNS[:2])
        self.assertEqual([self.row(RUNS[0])[0], self.row(RUNS[1])[0]], ["passed", "not run"])
        command_line = pathlib.Path(f"/proc/{(self.control / 'child').read_text().strip()}/cmdline")
        self.assertFalse(command_line.exists() and command_line.read_bytes(), "a process of the run survived")
        self.assertEqual(self.git("status", "--porcelain"), "")

        self.git("clone", ".", "../other")
        self.clone = self.control / "other"
        self.script(RUNS[1], "")
        self.assertEqual(self.check(0), RUNS[1:])
        self.assertEqual(sorted(os.listdir(self.clone / "docs/evidence")), ["first.txt", "release-check.json"])
        self.assertTrue((self.clone / "docs/page.md").read_text().endswith("1\n"))

    def test_only_full_is_invalidated_by_later_code(self):
        self.check(0, "--since", "HEAD")
        self.change("docs/guide.md")
        self.change("README.md")
        self.assertEqual(self.check(0), [])
        for path, product_commits in [("cluster-tests/test.rs", "0"), ("src/lib.rs", "1"), ("helm/values.yaml", "2")]:
            self.change(path)
            self.assertEqual(self.check(1, "--status"), [])
            self.assertEqual(self.row("full")[0], "not run")
            self.assertEqual(self.check(0), ["full"])
            self.assertEqual(self.row("power")[2], product_commits)

    def test_a_failed_repetition_replaces_a_pass(self):
        self.check(0, "--since", "HEAD")
        self.script("power", "exit 1")
        self.script("slow-link", "exit 1")
        self.assertEqual(self.check(1, "power", "slow-link"), ["power", "slow-link"])
        self.assertEqual(self.check(1), ["slow-link", "power"])

    def test_only_results_since_the_start_count(self):
        self.check(1, "--since", "HEAD", "power")
        self.change("src/lib.rs")
        start = self.git("rev-parse", "HEAD").strip()
        self.check(1, "chaos")
        self.assertEqual(self.check(0, "--since", start), [name for name in RUNS if name != "chaos"])

    def test_a_mistaken_start_loses_no_result(self):
        start = self.git("rev-parse", "HEAD").strip()
        self.check(0, "--since", start)
        self.check(1, "--since", "HEAD", "power")
        self.assertIn("before the start of this check", self.row("chaos")[-1])
        self.assertEqual(self.check(0, "--since", start), [])

    def test_a_result_of_a_rewritten_commit_does_not_count(self):
        self.check(1, "--since", "HEAD", "power")
        self.git("reset", "--soft", "HEAD~2")
        self.git("commit", "--message", "squashed")
        self.check(1, "--status")
        self.assertEqual(self.row("power")[0], "not run")
        self.assertIn("not in the history", self.row("power")[-1])

    def test_a_damaged_state_is_refused(self):
        self.check(1, "--since", "HEAD", "power")
        state = (self.clone / "docs/evidence/release-check.json").read_text()
        for damaged in (state[:-9], re.sub(r'"commit": "\w+"', '"commit": null', state)):
            self.change("docs/evidence/release-check.json", damaged)
            self.assertEqual(self.check(2), [])
            self.assertIn("failed to read", self.output)

    def test_the_results_of_another_release_do_not_count(self):
        self.check(0, "--since", "HEAD")
        self.change("Cargo.toml", '[package]\nversion = "1.1.0"\n')
        self.assertEqual(self.check(2), [])
        self.assertIn("belongs to release 1.0.0", self.output)
        self.assertEqual(self.check(0, "--since", "HEAD"), RUNS)

    def test_a_missed_target_is_shown_beside_the_pass(self):
        self.script("rollout", r"printf '  Pulls | 3 MB/s | MISSED\n Pulls  3 MB/s  MISSED \n Uploads  0 failed  met    \n'")
        self.check(0, "--since", "HEAD")
        self.assertIn("1 of its rows MISSED a target", self.row("rollout")[-1])
        self.assertNotIn("MISSED", self.row("speed")[-1])

    def test_variables_cannot_weaken_a_run(self):
        self.environment |= {"ROADSTEAD_ROUNDS": "1", "ROADSTEAD_BLESS": "1", "ROADSTEAD_CRDS": "definitions"}
        self.script("power", '[ "$(env | grep ^ROADSTEAD)" = ROADSTEAD_CRDS=definitions ]')
        self.check(0, "--since", "HEAD")

    def test_a_run_during_which_the_code_changed_has_no_result(self):
        self.script("power", "echo edited >>Cargo.toml")
        self.check(2, "--since", "HEAD", "power")
        self.git("restore", "Cargo.toml")
        self.check(1, "--status")
        self.assertEqual(self.row("power")[0], "not run")

    def test_refusals_change_nothing(self):
        head = self.git("rev-parse", "HEAD")
        for arguments, message in [
            ([], "no release check has started"),
            (["--since", "nowhere"], "is not a commit"),
            (["--since", "HEAD", "powr"], "no run named 'powr'"),
        ]:
            self.assertEqual(self.check(2, *arguments), [])
            self.assertIn(message, self.output)
        (self.clone / "new.rs").touch()
        self.assertEqual(self.check(2, "--since", "HEAD"), [])
        self.assertIn("new.rs", self.output)
        self.assertEqual([self.git("rev-parse", "HEAD"), self.git("status", "--porcelain")], [head, "?? new.rs\n"])


if __name__ == "__main__":
    unittest.main()
