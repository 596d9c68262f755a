"""What is known about the common database images: their ports, and the settings that they read only once."""

import re
from collections.abc import Iterable
from typing import NamedTuple

_BY_PORT = {
    1433: "SQL Server",
    1521: "Oracle",
    2379: "etcd",
    3306: "MySQL",
    5432: "PostgreSQL",
    5672: "RabbitMQ",
    5984: "CouchDB",
    6333: "Qdrant",
    6379: "Redis",
    6432: "PgBouncer",
    7687: "Neo4j",
    7700: "Meilisearch",
    9042: "Cassandra",
    9092: "Kafka",
    9200: "Elasticsearch",
    9300: "Elasticsearch",
    11211: "Memcached",
    26257: "CockroachDB",
    27017: "MongoDB",
}
_BY_IMAGE = {
    **dict.fromkeys(("postgres", "postgresql", "postgis", "pgvector", "timescaledb"), "PostgreSQL"),
    **dict.fromkeys(("mongo", "mongodb"), "MongoDB"),
    "mysql": "MySQL",
    "mariadb": "MariaDB",
    "redis": "Redis",
    "valkey": "Valkey",
    "memcached": "Memcached",
    "rabbitmq": "RabbitMQ",
    "clickhouse-server": "ClickHouse",
    "influxdb": "InfluxDB",
}
OTHER_STORES = frozenset({
    "arangodb", "cassandra", "clickhouse", "cockroach", "consul", "couchbase", "couchdb", "cp-kafka",
    "cp-zookeeper", "dragonfly", "elasticsearch", "emqx", "etcd", "garage", "kafka", "keydb", "loki",
    "mariadb-galera", "meilisearch", "milvus", "minio", "mysql-server", "nats", "neo4j", "opensearch",
    "patroni", "percona", "percona-server", "percona-xtradb-cluster", "postgresql-repmgr", "prometheus",
    "qdrant", "redis-cluster", "redis-stack", "redis-stack-server", "redpanda", "rethinkdb", "rqlite",
    "scylla", "seaweedfs", "solr", "surrealdb", "typesense", "vault", "victoria-metrics", "weaviate",
    "yugabyte", "zookeeper",
})  # fmt: skip
"""Images of further databases and clustered stores."""
INITIAL_VARIABLES = frozenset(
    {f"POSTGRES_{name}" for name in ("USER", "PASSWORD", "DB", "INITDB_ARGS", "HOST_AUTH_METHOD")}
    | {f"MYSQL_{name}" for name in ("USER", "PASSWORD", "ROOT_PASSWORD", "DATABASE")}
    | {f"MARIADB_{name}" for name in ("USER", "PASSWORD", "ROOT_PASSWORD", "DATABASE")}
    | {f"MONGO_INITDB_{name}" for name in ("ROOT_USERNAME", "ROOT_PASSWORD", "DATABASE")}
)
"""The variables that a database reads only while its data directory is empty. With the suffix _FILE, each
names a file that has the value.
"""
INITIAL_SCRIPTS = "/docker-entrypoint-initdb.d"
DATA_DIRECTORIES = ("/var/lib/postgresql", "/var/lib/mysql", "/data/db")
_DEFAULT_DIRECTORIES = {
    "PostgreSQL": "/var/lib/postgresql/data",
    "MongoDB": "/data/db",
    "MySQL": "/var/lib/mysql",
    "MariaDB": "/var/lib/mysql",
    "Redis": "/data",
    "Valkey": "/data",
    "RabbitMQ": "/var/lib/rabbitmq",
    "ClickHouse": "/var/lib/clickhouse",
    "InfluxDB": "/var/lib/influxdb2",
    "Elasticsearch": "/usr/share/elasticsearch/data",
}
"""Where the official images keep their data."""
MARKER_FILES = frozenset({"PG_VERSION", "WiredTiger", "aria_log_control", "data.mdb", "ibdata1"})
"""Files by which a database's directory is recognized."""
SQLITE_HEADER = b"SQLite format 3\0"
SQLITE_SUFFIXES = (".db", ".db3", ".s3db", ".sl3", ".sqlite", ".sqlite3", ".sqlitedb")
_PERSISTENCE = re.compile(
    r"""(appendonly|_AOF_ENABLED)[\s="']+yes|--save[\s="']+[1-9]|\.conf\b""", re.IGNORECASE
)


def of_image(repository: str) -> str:
    """Return the database or queue that an image is named after, or ""."""
    return _BY_IMAGE.get(repository.rpartition("/")[2], "")


def of_known_image(repository: str) -> str:
    """Like `of_image`, but return "a data store" for an image in OTHER_STORES."""
    return "a data store" if repository.rpartition("/")[2] in OTHER_STORES else of_image(repository)


def is_plain_cache(repository: str, settings: Iterable[str]) -> bool:
    """Return whether this is Redis or Valkey, and neither its command nor a variable asks for persistence."""
    return of_image(repository) in ("Redis", "Valkey") and not _PERSISTENCE.search(" ".join(settings))


class MajorChange(NamedTuple):
    """A database, and the major versions before and after a change of its image."""

    product: str
    old: str
    new: str

    @property
    def is_upgrade(self) -> bool:
        """Whether the new version is the higher one."""
        return [*map(int, self.old.split("."))] < [*map(int, self.new.split("."))]


def major_change(old: str, new: str) -> MajorChange | None:
    """Return how two images, each as NAME:TAG, differ in their database's major version, if the tags tell."""
    products = {of_image(name.rpartition(":")[0]) for name in (old, new)}
    product = min(products)
    if len(products) > 1 or product in ("", "Memcached"):
        return None
    before, after = (_major_version(product, name) for name in (old, new))
    length = min(len(before), len(after))  # mysql:8 may mean 8.4
    if before[:length] == after[:length]:
        return None
    return MajorChange(product, ".".join(before), ".".join(after))


def _major_version(product: str, name: str) -> list[str]:
    """Return the parts of a tag's version that determine the format of the database's files. The list is
    empty for a tag like `latest`.
    """
    repository, _, tag = name.rpartition(":")
    if found := re.search(r"(?:^|-)pg([0-9]+)", tag):
        return [found[1]]
    found = re.match(r"([0-9]+)(?:\.([0-9]+))?", tag)
    # The tags of pgvector and timescaledb have the extension's own version, and not PostgreSQL's.
    if found is None or repository.rpartition("/")[2] in ("pgvector", "timescaledb"):
        return []
    has_two = product in ("MariaDB", "MongoDB", "MySQL") or (product, found[1]) == ("PostgreSQL", "9")
    return [found[1], found[2]] if has_two and found[2] else [found[1]]


def default_directory(repository: str) -> tuple[str, str]:
    """Return the name of an image's database and where it keeps its data, or two empty strings."""
    name = of_image(repository)
    if repository.rpartition("/")[2] == "elasticsearch":
        name = "Elasticsearch"
    return (name, _DEFAULT_DIRECTORIES[name]) if name in _DEFAULT_DIRECTORIES else ("", "")


def is_client_port(port: int) -> bool:
    """Return whether this is the usual port of a database or queue."""
    return port in _BY_PORT


def listening_on(port: int, repository: str) -> str:
    """Return the database or queue that is probably behind a container's port, or "".

    A port alone proves little: 9200 is also ownCloud's.
    """
    if name := of_known_image(repository):
        return name
    return f"what may be {_BY_PORT[port]} (its usual port is {port})" if port in _BY_PORT else ""
