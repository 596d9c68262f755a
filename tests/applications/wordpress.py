"""WordPress and MariaDB from Debian 12's packages, in images that start as the official ones do, and a site on them.

python -m tests.applications.wordpress     build the missing ones into ~/.cache/swarmpy-images (needs root)

The entrypoints and settings are in `overlays`. They are a layer of their own, so an edit needs no download.
"""

import fcntl
import hashlib
import io
import json
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

from swarmpy.lab import images
from tests import debian
from tests.applications import base_images
from tests.applications.base_images import CACHE, BaseImage
from tests.applications.catalog import PROJECTS
from tests.e2e.cluster import Cluster, wait_until

COMPOSE_FILE = PROJECTS / "wordpress" / "compose.yaml"
"""It needs the variable DB_PASSWORD, and publishes port 8080."""
OVERLAYS = Path(__file__).parent / "overlays"

WORDPRESS = BaseImage(
    "wordpress:6.1",
    (
        "wordpress",
        "wordpress-theme-twentytwentythree",
        "apache2-bin",
        "libapache2-mod-php8.2",
        "php8.2-mysql",
    ),
    (
        *("usr/src/wordpress", "var/www/html", "usr/bin/php", "etc/php", "usr/share/zoneinfo"),
        *(f"usr/lib/php/*/{name}.so" for name in ("ctype", "mysqli", "mysqlnd", "opcache")),
        *("usr/sbin/apache2", "etc/mime.types", "usr/lib/apache2/modules/libphp*"),
        *(
            f"usr/lib/apache2/modules/mod_{name}.so"
            for name in ("mpm_prefork", "authz_core", "dir", "mime", "rewrite")
        ),
    ),
    ("apache2-foreground",),
    prepare="""
        mv /usr/bin/php8.2 /usr/bin/php
        for api in cli apache2; do
            printf 'extension=%s\\n' ctype mysqlnd mysqli >/etc/php/8.2/$api/conf.d/extensions.ini
        done
        echo zend_extension=opcache >/etc/php/8.2/apache2/conf.d/opcache.ini
        cd /usr/share/wordpress
        rm .htaccess wp-config.php wp-includes/certificates/ca-bundle.crt
        mkdir -p /usr/src /var/www/html
        cp -rL /usr/share/wordpress /usr/src/
    """,
    settings={
        "Entrypoint": ["docker-entrypoint.sh"],
        "WorkingDir": "/var/www/html",
        "Volumes": {"/var/www/html": {}},
        "ExposedPorts": {"80/tcp": {}},
        "StopSignal": "SIGWINCH",
    },
)
MARIADB = BaseImage(
    "mariadb:10.11",
    ("mariadb-server-core", "mariadb-client"),
    (
        *("usr/sbin/mariadbd", "usr/sbin/mysqld", "usr/share/mysql", "var/lib/mysql"),
        *(f"usr/bin/mariadb{name}" for name in ("", "-admin", "-check", "-dump", "-install-db")),
        *(
            f"usr/bin/{name}"
            for name in ("mysql", "mysqladmin", "mysqldump", "my_print_defaults", "resolveip")
        ),
    ),
    ("mariadbd",),
    prepare="mkdir -p /var/lib/mysql",
    settings={
        "Entrypoint": ["docker-entrypoint.sh"],
        "Volumes": {"/var/lib/mysql": {}},
        "ExposedPorts": {"3306/tcp": {}},
    },
)


def archive(image: BaseImage) -> bytes:
    """Return the input for `docker load`. The first call downloads the packages. Raises DownloadError."""
    overlay = io.BytesIO()
    with tarfile.open(fileobj=overlay, mode="w") as tar:
        for directory in sorted((OVERLAYS / image.reference.partition(":")[0]).iterdir()):
            tar.add(directory, directory.name, filter=lambda entry: entry.replace(uid=0, gid=0, mtime=0))
    layers = (_packages_layer(image), overlay.getvalue())
    return images.bundle([images.Image(image.reference, layers, image.command, settings=image.settings)])


def _packages_layer(image: BaseImage) -> bytes:
    recipe = hashlib.sha256(repr((image.packages, image.paths, image.prepare)).encode()).hexdigest()[:12]
    path = CACHE / f"{image.reference.replace(':', '-')}-{recipe}.layer"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # checkouts share the cache
        if not path.exists():
            with debian.suite(base_images.SUITE) as suite, tempfile.TemporaryDirectory(dir=CACHE) as place:
                base_images._build(image, suite)
                with tarfile.open(image.archive) as built:
                    (layer,) = json.load(built.extractfile("manifest.json"))[0]["Layers"]
                    Path(place, "layer").write_bytes(built.extractfile(layer).read())
                Path(place, "layer").rename(path)
                image.archive.unlink()
    return path.read_bytes()


def provide_images(cluster: Cluster, wanted: tuple[BaseImage, ...] = (WORDPRESS, MARIADB)) -> None:
    """Put the images in the lab's mirror of Docker Hub."""
    for image in wanted:
        mirrored = f"registry:5000/library/{image.reference}"
        with tempfile.NamedTemporaryFile() as file:
            file.write(archive(image))
            file.flush()
            cluster.engine("load", "-i", file.name, node="m1", seconds=120)
        cluster.engine("tag", image.reference, mirrored, node="m1")
        cluster.engine("push", "-q", mirrored, node="m1", seconds=120)


@dataclass
class Site:
    """A deployed stack, as a visitor and its owner see it."""

    cluster: Cluster
    stack: str
    url: str = "http://127.0.0.1:8080"
    """Whatever its host, requests go to m1."""
    curl_flags: tuple[str, ...] = ()

    def get(self, path: str = "/", *flags: str) -> str:
        """Return the body of the response, or nothing if there is none."""
        target = ("--connect-to", f"::{self.cluster.lab.node('m1').address}:", "--noproxy", "*")
        command = ("curl", "-sk", "-m", "30", *target, *self.curl_flags, *flags, self.url + path)
        return self.cluster.exec_on("m1", *command, check=False).stdout

    def install(self, title: str) -> None:
        """Wait for the installer, and fill in its form."""
        wait_until(lambda: "weblog_title" in self.get("/wp-admin/install.php"), 120, "the installer answers")
        form = {"weblog_title": title, "user_name": "admin", "admin_email": "admin@site.test", "pw_weak": "1"}
        form |= {"admin_password": "password", "admin_password2": "password"}
        fields = [f"--data-urlencode {name}={value}".split(" ", 1) for name, value in form.items()]
        page = self.get("/wp-admin/install.php?step=2", *(word for field in fields for word in field))
        assert "Success!" in page, page

    def sql(self, statement: str) -> str:
        client = 'exec mariadb -N -u"$MARIADB_USER" -p"$MARIADB_PASSWORD" "$MARIADB_DATABASE" -e "$0"'
        return self.cluster.swarmpy("exec", f"{self.stack}_db", "sh", "-c", client, statement).stdout.strip()

    def set_title(self, title: str) -> None:
        self.sql(f"UPDATE wp_options SET option_value = '{title}' WHERE option_name = 'blogname'")

    def wait_for_title(self, title: str) -> None:
        wait_until(lambda: f"<title>{title}</title>" in self.get(), 90, f"{self.stack} is called {title}")


if __name__ == "__main__":
    for one in (WORDPRESS, MARIADB):
        _packages_layer(one)
