# Alerts for the jobs of prometheus.yml.
groups:
  - name: serf
    rules:
      - alert: SerfMemberFailed
        expr: up{job="failed-members"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} has failed"
          description: Start its agent. If it is gone for good, use txserf force-leave.

      # Replace 3 with the number of your machines.
      - alert: SerfMembersMissing
        expr: >
          sum without (status) (serf_members{job="txserf", status=~"alive|failed"}) < 3
          and serf_agent_up == 1
        for: 2m
        annotations:
          summary: "the agent of {{ $labels.instance }} counts only {{ $value }} of your machines"
          description: >
            A machine is down or has left, or this agent has not joined.
            If the machine is gone for good, lower the number in this alert.

      - alert: ExporterDown
        expr: up{job="members"} == 0 unless on (instance) up{job="failed-members"}
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} is alive, but its exporter does not answer"

      # An unreachable agent also makes txserf unhealthy, but has its own alert.
      - alert: TxserfUnhealthy
        expr: txserf_healthy == 0 unless serf_agent_up{job="txserf"} == 0
        for: 1m
        annotations:
          summary: "txserf on {{ $labels.instance }} is unhealthy"
          description: A template may have failed. See /health or systemctl status txserf.

      - alert: TxserfReloadFailed
        expr: txserf_config_last_reload_successful == 0
        for: 5m
        annotations:
          summary: "txserf on {{ $labels.instance }} has refused its new configuration"
          description: It still uses the old one. Its log names a mistake, or asks for a restart.

      # While one of the next two fires, Prometheus does not learn about further failures.
      - alert: SerfAgentUnreachable
        expr: serf_agent_up{job="txserf"} == 0
        for: 1m
        annotations:
          summary: "txserf on {{ $labels.instance }} cannot reach its agent"

      - alert: TxserfDown
        expr: up{job="txserf"} == 0
        for: 1m
        annotations:
          summary: "txserf on {{ $labels.instance }} does not answer"
