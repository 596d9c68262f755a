#!/usr/bin/env bash
# The cluster steps of the Vagrant lab, which plugin.rb runs on its machines.
#
#   node.sh is-member                        exits 0 if this machine is in a cluster
#   node.sh init ADDRESS HEARTBEAT
#   node.sh join ADDRESS MANAGER TOKEN
#   node.sh admit NAME ROLE                  on a manager: prints the token for a machine that is about to join
#   node.sh sample NODES ADDRESS             on a manager: creates the sample service and stack once all nodes have joined
#
# Every machine also has a NAT interface, with the same address on all VirtualBox guests, so ADDRESS (the private
# one) is given for both cluster management and overlay traffic.
set -euo pipefail
export PATH="$PATH:/usr/local/bin"
NO_CLUSTER=3
SAMPLE_CREATED=/var/lib/vagrant-sample-created
# The default pool, 10.0.0.0/8, would give an overlay the NAT network's 10.0.2.0/24 and cut its containers off
# from the gateway and DNS server there.
ADDRESS_POOL=10.200.0.0/16

is_member() { [ -e /var/lib/swarmpy/node.json ]; }

# Lines of "ID HOSTNAME". It asks again, because provisioning may be restarting the managers' daemons.
list_nodes() {
    is_member || exit "$NO_CLUSTER"
    retry swarmpy node ls --format '{{.ID}} {{.Hostname}}'
}

retry() {
    local deadline=$((SECONDS + 120))
    while ((SECONDS < deadline)); do
        if "$@" 2>/dev/null; then return; fi
        sleep 2
    done
    "$@"
}

# The rest of the output has a join token in it.
init() {
    swarmpy init --advertise-addr "$1" --data-path-addr "$1" --default-addr-pool "$ADDRESS_POOL" \
        --dispatcher-heartbeat "$2" | sed -n 1p
}

admit() {
    local name=$1 role=$2 nodes id host
    nodes=$(list_nodes)
    while read -r id host; do
        if [ "$host" = "$name" ]; then # a machine of this name was destroyed
            if [ "$role" = manager ]; then swarmpy node demote "$id" >&2; fi
            retry swarmpy node rm --force "$id" >&2 # a manager has to leave the Raft membership first
        fi
    done <<<"$nodes"
    swarmpy join-token --quiet "$role"
}

sample() {
    local expected=$1 address=$2 nodes
    if [ -e "$SAMPLE_CREATED" ]; then return; fi
    nodes=$(list_nodes)
    if [ "$(wc -l <<<"$nodes")" -lt "$expected" ]; then return; fi
    if ! swarmpy service inspect web >/dev/null 2>&1; then
        swarmpy network inspect demo >/dev/null 2>&1 || swarmpy network create -d overlay --attachable demo >&2
        timeout 600 swarmpy service create --quiet --name web --replicas 3 --network demo --publish 8080:80 \
            --hostname '{{.Service.Name}}-{{.Task.Slot}}-on-{{.Node.Hostname}}' --no-resolve-image localhost/whoami:1 >&2
    fi
    IMAGE=localhost/whoami:1 GREETING_PASSWORD=$(od -An -N8 -tx8 /dev/urandom | tr -d ' ') timeout 600 \
        swarmpy stack deploy --quiet --resolve-image never -c "$(dirname "$0")/../deploy/stacks/hello/compose.yaml" hello >&2
    touch "$SAMPLE_CREATED"
    cat <<END
The cluster is up, and the service "web" is published on port 8080 of every node. Try:

  curl http://$address:8080/          # each request is answered by another replica
  curl http://$address:8081/          # the stack "hello", from deploy/stacks/hello
  vagrant ssh $(hostname)
    swarmpy node ls                        # or: docker node ls
    swarmpy service scale web=6
    swarmpy service ps web
    swarmpy stack ps hello
    swarmpy doctor
  vagrant halt NAME                        # the replicas of that node move to the others
END
}

case "$1" in
is-member) is_member ;;
init) init "$2" "$3" ;;
join) swarmpy join --token "$4" --advertise-addr "$2" --data-path-addr "$2" "$3:2377" ;;
admit) admit "$2" "$3" ;;
sample) sample "$2" "$3" ;;
*) echo "node.sh: unknown step $1" >&2 && exit 2 ;;
esac
