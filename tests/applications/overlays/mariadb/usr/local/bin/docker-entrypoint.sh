#!/bin/sh
# Before the server starts, initialize an empty data directory. The variables have no effect on one that has data.
set -e
DATA=/var/lib/mysql

variable() {
    eval "[ -n \"\${$1-}\" ] && printf %s \"\$$1\""
}

# Print MARIADB_NAME or MYSQL_NAME, or the content of the file that either names with the suffix _FILE.
setting() {
    for name in "MARIADB_$1" "MYSQL_$1"; do
        if file=$(variable "${name}_FILE"); then
            cat "$file"
            return
        fi
        variable "$name" && return
    done
    return 0
}

quoted() {
    printf "'%s'" "$(printf %s "$1" | sed "s/['\\\\]/\\\\&/g")"
}

accounts() {
    database=$(setting DATABASE) user=$(setting USER)
    echo "DROP USER IF EXISTS root@'127.0.0.1', root@'::1', root@'$(hostname)';"
    echo "ALTER USER root@localhost IDENTIFIED BY $(quoted "$root");"
    echo "GRANT ALL ON *.* TO root@'%' IDENTIFIED BY $(quoted "$root") WITH GRANT OPTION;"
    [ -z "$database" ] || echo "CREATE DATABASE \`$database\`;"
    [ -z "$user" ] || echo "CREATE USER $(quoted "$user") IDENTIFIED BY $(quoted "$(setting PASSWORD)");"
    [ -z "$user" ] || [ -z "$database" ] || echo "GRANT ALL ON \`$database\`.* TO $(quoted "$user");"
}

initialize() {
    root=$(setting ROOT_PASSWORD)
    if [ -n "$(setting RANDOM_ROOT_PASSWORD)" ]; then
        root=$(head -c 24 /dev/urandom | base64)
        echo "Generated the root password: $root"
    elif [ -z "$root$(setting ALLOW_EMPTY_ROOT_PASSWORD)$(setting ALLOW_EMPTY_PASSWORD)" ]; then
        echo "Cannot initialize the database: set MARIADB_ROOT_PASSWORD or MARIADB_RANDOM_ROOT_PASSWORD" >&2
        exit 1
    fi
    mariadb-install-db --user=mysql --datadir=$DATA --auth-root-authentication-method=normal --skip-test-db >/dev/null
    "$@" --user=mysql --skip-networking &
    until mariadb-admin ping >/dev/null 2>&1; do
        kill -0 $!
        sleep 0.2
    done
    accounts | mariadb
    for script in /docker-entrypoint-initdb.d/*.sql; do
        [ ! -e "$script" ] || MYSQL_PWD=$root mariadb --database="$(setting DATABASE)" <"$script"
    done
    kill $!
    wait $!
}

case "$1" in -*) set -- mariadbd "$@" ;; esac
case "$1" in
mariadbd | mysqld)
    mkdir -p /run/mysqld
    find $DATA /run/mysqld ! -user mysql -exec chown mysql:mysql {} +
    [ -d $DATA/mysql ] || initialize "$@"
    exec "$@" --user=mysql
    ;;
esac
exec "$@"
