# Prometheus rules for a service on kvdb. They need a running replica, so also alert on `up`.
groups:
  - name: kvdb
    rules:
      - alert: KvdbNoLeader
        expr: max by (job, name) (kvdb_leader) == 0
        for: 2m
        annotations:
          summary: "Nobody leads the election {{ $labels.name }}"
      - alert: KvdbShardsWithoutOwner
        expr: sum by (job, name) (kvdb_owned_shards) < max by (job, name) (kvdb_shards)
        for: 2m
        annotations:
          summary: "Shards of {{ $labels.name }} have no owner"
      - alert: KvdbJobOverdue
        expr: |
          max by (job, name) (kvdb_job_period_seconds)
          unless time() - max by (job, name) (kvdb_job_last_success_timestamp_seconds) < 1.5 * max by (job, name) (kvdb_job_period_seconds)
        for: 10m
        annotations:
          summary: "The periodic job {{ $labels.name }} is overdue, or has never succeeded"
      - alert: KvdbDeadJobs
        expr: max by (job, name) (kvdb_queue_jobs{state="dead"}) > 0
        for: 1m
        annotations:
          summary: "The queue {{ $labels.name }} has dead jobs"
      - alert: KvdbStoreUnreachable
        expr: kvdb_store_reachable == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} cannot reach its store"
