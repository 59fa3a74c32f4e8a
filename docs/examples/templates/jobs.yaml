# Limits for programs that work through a queue. Each service says which of its metrics has the
# length of the queue. To create this template, run `warren apply -f jobs.yaml`.
name: jobs
args: {queue: ""}
metrics:
  - name: waiting_jobs
    source: scrape
    query: max({{args.queue}})
    warning: {max: 100}
    critical: {max: 1000}
    on_no_data: continue
