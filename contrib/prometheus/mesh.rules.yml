# Alerts for a mesh. In prometheus.yml:
#
#   rule_files: [mesh.rules.yml]
#   scrape_configs:
#     - job_name: mesh
#       static_configs: [{ targets: ['root.lan:7420', 'build-1.lan:7420'] }]
#
# Every node has to listen for other machines: mesh-node --http :7420. Each tells of itself and the nodes below
# it, so the most that any tells is the whole mesh, and a sum would count nodes twice.
groups:
  - name: mesh
    rules:
      - alert: MeshNodeDown
        expr: up{job="mesh"} == 0
        for: 5m
        annotations:
          summary: '{{ $labels.instance }} does not answer'
          description: 'See: systemctl status mesh-node, and mesh status on another machine.'

      - alert: MeshNothingRuns
        # Held jobs wait because somebody wants it, and those without their inputs wait for another job.
        expr: sum by (instance) (mesh_jobs_waiting{reason!~"held|inputs"}) > 0 and on (instance) mesh_jobs{state="running"} == 0
        for: 10m
        annotations:
          summary: 'no job runs, and so many wait: {{ $value }}'
          description: 'mesh why REQUEST tells what they wait for.'

      - alert: MeshNodesQuarantined
        expr: max by (job) (mesh_nodes{state="quarantined"}) > 0
        for: 1m
        annotations:
          summary: 'nodes that fail whatever they are given: {{ $value }}'
          description: 'mesh nodes tells why. mesh undrain NODE lets one take jobs again.'

      - alert: MeshAttemptsLost
        expr: sum by (instance) (rate(mesh_attempts_finished_total{state="lost"}[15m])) > 0.1 * sum by (instance) (rate(mesh_attempts_finished_total[15m]))
        for: 15m
        annotations:
          summary: 'more than a tenth of all attempts is lost'
          description: 'Nodes or the network between them fail. mesh jobs shows where.'

      - alert: MeshStoresFull
        expr: max by (job) (mesh_nodes{state="full"}) > 0
        for: 15m
        annotations:
          summary: 'nodes without room on their disks: {{ $value }}'
          description: 'mesh du on them shows what the room is kept for.'

      - alert: MeshCompilesFallBack
        # A laptop that has lost its network is no fault of the mesh, and MeshNodeDown covers the root.
        expr: sum by (job, reason) (increase(mesh_compile_fallbacks_total{reason!="unreachable"}[1h])) >= 20
        annotations:
          summary: '{{ $value | printf "%.0f" }} compiles fell back to their clients within an hour: {{ $labels.reason }}'
          description: 'mesh status says why, and mesh requests lists the builds.'

      - alert: MeshTaskFailing
        expr: max by (member, task) (mesh_task_failing) > 0
        for: 10m
        annotations:
          summary: 'the background task {{ $labels.task }} on {{ $labels.member }} keeps failing'
          description: 'mesh status shows its error.'

      - alert: MeshBucketProblem
        expr: max by (bucket) (mesh_bucket_problems) > 0
        for: 10m
        annotations:
          summary: '{{ $labels.bucket }} has a problem'
          description: 'New results may exist only on store nodes. mesh status names the problem.'

      - alert: MeshBucketBehind
        expr: max by (bucket) (mesh_bucket_waiting) > 10000
        for: 15m
        annotations:
          summary: 'outputs that wait to be saved in {{ $labels.bucket }}: {{ $value }}'
          description: 'Uploads are slower than builds. Add a store node, and remove none for now.'

      - alert: MeshBucketFull
        expr: max by (bucket) (mesh_bucket_held_bytes) > 0.8 * max by (bucket) (mesh_bucket_quota_bytes)
        for: 15m
        annotations:
          summary: 'pins and images take over 80 % of the quota of {{ $labels.bucket }}'
          description: 'Results are evicted early. Raise --bucket-quota, or remove pins or images.'

      - alert: MeshJobsStuck
        # What no machine can ever run fails after five minutes.
        expr: sum(mesh_jobs_waiting{reason=~"unsatisfiable|missing|unreachable|rebind|version"}) > 0
        for: 2m
        annotations:
          summary: 'jobs that wait for what does not come by itself: {{ $value }}'
          description: 'mesh top names the reasons, and mesh why JOB what to do.'

      - alert: MeshOutputsDiffer
        expr: increase(mesh_comparisons_total{result="different"}[1h]) > 0
        annotations:
          summary: 'machines built the same job with different outputs'
          description: 'mesh audit builds lists the jobs, and mesh diff JOB what differs.'

      - alert: MeshWrongBlobs
        # A source is left alone for ten minutes after one wrong blob.
        expr: increase(mesh_wrong_blobs_total[1h]) > 0
        annotations:
          summary: '{{ $labels.instance }} is sent wrong bytes'
          description: 'A disk or a mirror is damaged; its log names the source.'

      - alert: MeshEtcdUnusable
        expr: mesh_etcd_usable == 0
        for: 1m
        annotations:
          summary: '{{ $labels.instance }} cannot use etcd'
          description: 'mesh root ls on that machine says why.'

      - alert: MeshNoLeader
        expr: max by (job) (mesh_root_leader) == 0
        for: 1m
        annotations:
          summary: 'no root leads, so no job is accepted'
          description: 'mesh root ls on a standby says why.'

      - alert: MeshNoStandby
        expr: max by (job) (mesh_roots{state="standby"}) == 0
        for: 15m
        annotations:
          summary: 'no standby can take over from the leader'
          description: 'Start the offline roots, or add one: mesh token create --role root.'

      - alert: MeshEtcdNotCompacted
        expr: mesh_etcd_compaction_refused == 1
        for: 5m
        annotations:
          summary: 'the history of etcd grows until etcd is full'
          description: 'Start etcd with --auto-compaction-retention, and the roots with --etcd-compact=false.'

      - alert: MeshEtcdWentBack
        expr: increase(mesh_etcd_repairs_total[1h]) > 0
        annotations:
          summary: 'etcd lost changes, and {{ $labels.instance }} wrote them again'
          description: 'If nobody has restored a snapshot, check the disks of etcd.'
