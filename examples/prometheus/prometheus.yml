# Prometheus beside `txserf run --http 9100`.
scrape_configs:
  # txserf itself, and the cluster as its agent sees it.
  - job_name: txserf
    static_configs:
      - targets: ["localhost:9100"]

  # Each member that is alive and has a tag "metrics", which is the port of its exporter:
  #     serf tags -set metrics=9100
  # With ?port=9100 instead, each member has that port.
  # The filters of /members work too: &tag.role=web
  - job_name: members
    http_sd_configs:
      - url: http://localhost:9100/sd?port_tag=metrics
        refresh_interval: 15s
    relabel_configs:
      - source_labels: [__meta_serf_name]
        target_label: instance
      # Each tag becomes a label: role="web"
      - action: labelmap
        regex: __meta_serf_tag_(.+)
