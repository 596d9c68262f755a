# The documentation site. `make docs` builds it with Zensical, through tools/docs_site.py.
site_name: swarmpy
docs_dir: build/site-source
site_dir: build/site

theme:
  font: false  # web fonts would come from another host
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tasklist
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # the same anchors as on GitHub

validation:
  links:
    not_found: warn
    anchors: warn

nav:
  - Start:
      - Overview: README.md
      - docs/tutorial.md
      - docs/concepts.md
      - docs/how-to/production.md
  - Run a site:
      - docs/how-to/stacks.md
      - docs/how-to/routes.md
      - docs/how-to/troubleshoot-services.md
      - docs/how-to/dashboard.md
      - docs/how-to/get-it-back.md
  - How-to:
      - Set up:
          - docs/how-to/install.md
          - docs/how-to/site-address.md
          - docs/how-to/users.md
          - docs/how-to/move-from-compose.md
          - docs/how-to/migrate-from-swarm.md
          - docs/how-to/vagrant.md
      - Deploy:
          - docs/how-to/deploy-on-push.md
          - docs/how-to/certificates.md
          - docs/how-to/jobs.md
          - docs/how-to/canary.md
          - docs/how-to/autoscale.md
          - docs/how-to/devices.md
      - Keep data:
          - docs/how-to/stateful-services.md
          - docs/how-to/postgresql.md
          - docs/how-to/wordpress.md
          - docs/how-to/replicated-volumes.md
          - docs/how-to/snapshots.md
      - Operate:
          - docs/how-to/monitoring.md
          - docs/how-to/upgrade.md
          - docs/how-to/disks-and-memory.md
          - docs/how-to/protect-managers.md
      - Troubleshoot:
          - docs/how-to/debug-tasks.md
          - docs/how-to/troubleshoot-nodes.md
          - docs/how-to/recover-quorum.md
  - Reference:
      - Interfaces:
          - docs/reference/cli.md
          - docs/reference/compose.md
          - docs/reference/daemon.md
          - docs/reference/api.md
      - Applications:
          - docs/reference/deployments.md
          - docs/reference/settings.md
          - docs/reference/followed-stacks.md
          - docs/reference/builds.md
          - docs/reference/task-commands.md
          - docs/reference/volumes.md
          - docs/reference/replicated-volumes.md
          - docs/reference/snapshots.md
          - docs/reference/checkpoints.md
          - docs/reference/clones.md
          - docs/reference/routes.md
          - docs/reference/certificates.md
          - docs/reference/proxy-labels.md
          - docs/reference/addresses.md
          - docs/reference/dns-records.md
          - docs/reference/update-traffic.md
          - docs/reference/health-checks.md
          - docs/reference/failing-replicas.md
          - docs/reference/canary-traffic.md
      - Cluster:
          - docs/reference/nodes.md
          - docs/reference/maintenance.md
          - docs/reference/networks.md
          - docs/reference/network-paths.md
          - docs/reference/wireguard.md
          - docs/reference/network-security.md
          - docs/reference/permissions.md
          - docs/reference/status.md
          - docs/reference/problems.md
          - docs/reference/history.md
          - docs/reference/metrics.md
          - docs/reference/audit-log.md
      - What to expect:
          - docs/reference/automatic-actions.md
          - docs/reference/limitations.md
          - docs/reference/compatibility.md
          - docs/reference/reliability.md
          - docs/reference/performance.md
  - Contributing:
      - CONTRIBUTING.md
      - docs/reference/testing.md
      - docs/reference/simulator.md
      - Design:
          - docs/design/architecture.md
          - docs/design/glossary.md
          - docs/design/raft.md
          - docs/design/orchestration.md
          - docs/design/networking.md
          - docs/design/wireguard.md
          - docs/design/routes.md
          - docs/design/addresses.md
          - docs/design/images.md
          - docs/design/git.md
          - docs/design/snapshots.md
          - docs/design/replication.md
          - docs/design/checkpoints.md
          - docs/design/take-over.md
          - docs/design/data-rollback.md
          - docs/design/backup.md
          - docs/design/log-history.md
          - docs/design/disks.md
          - docs/design/memory.md
          - docs/design/security.md
          - docs/design/problems.md
          - docs/design/maintenance.md
          - docs/design/migrations.md
          - docs/design/one-off.md
          - docs/design/dashboard.md
          - docs/design/charts.md
          - docs/design/testing.md
          - docs/design/adding-a-kind.md
  - CHANGELOG.md
