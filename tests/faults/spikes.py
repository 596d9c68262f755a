"""The fault case in which sites get more visitors than they can serve."""

from tests.applications import spike
from tests.faults.cases import case
from tests.faults.harness import Harness, with_undo


@case("spike", "too many visitors", serves=True, keeps_database=True)
def too_many_visitors(field: Harness) -> None:
    """gunicorn and PHP-FPM get 2.5 times their capacity. The campaign's own site must not notice."""
    choose = field.rng.choice
    sites = [spike.Site(server, choose((False, True)), choose((1, 3))) for server in spike.SERVERS]
    names = [site.name for site in sites]
    with with_undo(lambda: field.cluster.swarmpy("service", "rm", *names, check=False)):
        spike.start(field.cluster, sites)
        field.strike()
        field.problems += spike.play(field.cluster, sites)
        field.repair()
    field.figures["overload reported"] = max(site.figures["reported"] for site in sites)
    field.figures["overload cured"] = max(site.figures["cured"] for site in sites)
