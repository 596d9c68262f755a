"""Servers outside the cluster are verified as curl would. tests/host/test_release.py has the installed program's store."""

import shutil
import subprocess
import sys

import pytest

from tests import outside_https
from tests.conventions import ROOT


@pytest.mark.slow
def test_a_ca_without_key_usage_counts_while_it_is_in_the_store(tmp_path):
    store = tmp_path / "store.pem"
    variables = dict.fromkeys(("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "PIP_CERT"), str(store))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with outside_https.server(tmp_path, key_usage=False) as url:
        shutil.copy(tmp_path / "ca.pem", store)
        command = [sys.executable, "-m", "tests.outside_https", url]
        with subprocess.Popen(command, cwd=ROOT, env=variables, text=True, **pipes) as clients:
            assert {"apprise", "dns", "requests"} <= set(outside_https.accepting(clients).split())
            (tmp_path / "other").mkdir()
            with outside_https.server(tmp_path / "other", key_usage=True):
                shutil.copy(tmp_path / "other/ca.pem", store)
            assert outside_https.accepting(clients) == ""
