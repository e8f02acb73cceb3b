# For `promtool test rules`: a service is healthy for 20 minutes, and then has every fault.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'kvdb_leader{name="boss",instance="a"}', values: 1+0x20 0+0x20 }
      - { series: 'kvdb_leader{name="boss",instance="b"}', values: 0+0x41 }
      - { series: 'kvdb_shards{name="set",instance="a"}', values: 12+0x41 }
      - { series: 'kvdb_shards{name="set",instance="b"}', values: 12+0x41 }
      - { series: 'kvdb_owned_shards{name="set",instance="a"}', values: 6+0x41 }
      - { series: 'kvdb_owned_shards{name="set",instance="b"}', values: 6+0x20 0+0x20 }
      - { series: 'kvdb_job_period_seconds{name="report"}', values: 60+0x41 }
      - { series: 'kvdb_job_last_success_timestamp_seconds{name="report"}', values: 0+60x20 1200+0x20 }
      - { series: 'kvdb_job_period_seconds{name="new"}', values: _x20 60+0x21 }
      - { series: 'kvdb_queue_jobs{name="mail",state="waiting"}', values: 5+0x41 }
      - { series: 'kvdb_queue_jobs{name="mail",state="dead"}', values: 0+0x20 1+0x20 }
      - { series: 'kvdb_store_reachable{instance="a"}', values: 1+0x20 0+0x20 }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="KvdbNoLeader"}', value: 1 }
          - { labels: '{alertname="KvdbShardsWithoutOwner"}', value: 1 }
          - { labels: '{alertname="KvdbJobOverdue"}', value: 2 }
          - { labels: '{alertname="KvdbDeadJobs"}', value: 1 }
          - { labels: '{alertname="KvdbStoreUnreachable"}', value: 1 }
