# Prometheus rules for a service like the example. They expect a scrape at least once a minute, and jobs that take less than five
# minutes. `docs/monitoring.md` explains them.
groups:
  - name: kvdb
    rules:
      # The averages keep one good scrape from resetting an alert.
      - alert: KvdbNoLeader
        expr: avg_over_time(max by (cluster, namespace, job, name) (kvdb_leader)[3m:15s]) < 0.5
        for: 1m
        annotations:
          summary: "Nobody leads the election {{ $labels.name }}"
      - alert: KvdbShardsWithoutOwner
        expr: |
          avg_over_time((
            sum by (cluster, namespace, job, name) (kvdb_owned_shards) < bool max by (cluster, namespace, job, name) (kvdb_shards)
          )[6m:15s]) > 0.5
        for: 2m
        annotations:
          summary: "Shards of {{ $labels.name }} have no owner"
      # `for` is longer than the range, so a single event fires nothing.
      - alert: KvdbWorkFails
        expr: sum by (cluster, namespace, job, name) (increase(kvdb_work_failures_total[10m])) > 0
        for: 15m
        annotations:
          summary: "The work of {{ $labels.name }} keeps failing"
      - alert: KvdbRepeatedLosses
        expr: sum by (cluster, namespace, job, name) (increase(kvdb_losses_total[10m])) > 0
        for: 15m
        annotations:
          summary: "The service keeps losing its locks or jobs {{ $labels.name }}"
      - alert: KvdbNoProgress
        expr: sum by (cluster, namespace, job, name, shard) (increase(kvdb_work_progress_total[10m])) == 0
        for: 5m
        annotations:
          summary: "The work of {{ $labels.name }} {{ $labels.shard }} makes no progress"
      - alert: KvdbJobOverdue
        expr: time() - min by (cluster, namespace, job, name) (kvdb_job_due_timestamp_seconds) > 15 * 60
        for: 5m
        annotations:
          summary: "The periodic job {{ $labels.name }} is overdue, or has a record in the future"
      # The `unless` excuses a periodic job that has succeeded once in the range, because its failures came before that success.
      - alert: KvdbJobsFail
        expr: |
          sum by (cluster, namespace, job, name) (increase(kvdb_jobs_total{outcome=~"failed|dead|lost"}[12m]))
            > sum by (cluster, namespace, job, name) (increase(kvdb_jobs_total{outcome="finished"}[12m]))
          unless (
            max by (cluster, namespace, job, name) (kvdb_job_last_success_timestamp_seconds) > time() - 12 * 60
            unless sum by (cluster, namespace, job, name) (increase(kvdb_jobs_total{outcome="finished"}[12m])) > 1.5
          )
        for: 13m
        annotations:
          summary: "Most attempts of {{ $labels.name }} fail"
      - alert: KvdbQueueStalled
        expr: |
          max by (cluster, namespace, job, name) (
            sum without (state) (kvdb_queue_jobs{state=~"waiting|claimed"}) - kvdb_queue_retrying_jobs
          ) > 0
          unless sum by (cluster, namespace, job, name) (increase(kvdb_jobs_total{outcome=~"finished|snoozed"}[10m])) > 0
        for: 10m
        annotations:
          summary: "The queue {{ $labels.name }} has due jobs, and none is finished"
      - alert: KvdbJobsWaitTooLong
        expr: max by (cluster, namespace, job, name) (kvdb_queue_oldest_job_age_seconds) > 3 * 60
        for: 20m
        annotations:
          summary: "The workers of {{ $labels.name }} do not keep up with its jobs"
      - alert: KvdbJobsOnlySnooze
        expr: |
          sum by (cluster, namespace, job, name) (increase(kvdb_jobs_total{outcome="snoozed"}[10m])) > 10
          unless sum by (cluster, namespace, job, name) (increase(kvdb_jobs_total{outcome="finished"}[10m])) > 0
        for: 15m
        annotations:
          summary: "The jobs of {{ $labels.name }} keep snoozing, and none is finished"
      - alert: KvdbDeadJobs
        expr: max by (cluster, namespace, job, name) (kvdb_queue_jobs{state="dead"}) > 0
        for: 1m
        annotations:
          summary: "The queue {{ $labels.name }} has dead jobs"
      - alert: KvdbUnusableConfiguration
        expr: max by (cluster, namespace, job) (kvdb_unusable_values) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.job }} cannot use a live value"
      - alert: KvdbStoreUnreachable
        expr: kvdb_store_reachable == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} cannot reach its store"
      - alert: KvdbNotStarted
        expr: kvdb_service_started == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} still waits for its store"
      # The next two know a service by the metrics that it has exported within a day.
      - alert: KvdbServiceDown
        expr: |
          count by (cluster, namespace, job) (last_over_time(kvdb_service_started[1d]) or last_over_time(kvdb_store_reachable[1d]))
          unless count by (cluster, namespace, job) (kvdb_service_started or kvdb_store_reachable)
        for: 5m
        annotations:
          summary: "No replica of {{ $labels.job }} is running"
      - alert: KvdbReplicaCrashes
        expr: |
          (changes(process_start_time_seconds[15m]) > 3 or (avg_over_time(up[10m]) < 0.5 and up))
          and on (cluster, namespace, job) last_over_time(kvdb_store_reachable[1d])
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is down, or in a crash loop"
