# A process and a container that each hold 20 MB, and compete for one processor.
id: /busy
apps:
  - id: process
    cpus: 0.2
    mem: 64
    resourceLimits: {cpus: 0.9}
    cmd: exec busybox taskset 1 busybox awk 'BEGIN { held = sprintf("%20000000s", ""); while (1) {} }' busy-process
  - id: container
    cpus: 0.6
    mem: 64
    resourceLimits: {cpus: 0.9}
    container: {docker: {image: notes}}
    cmd: exec busybox taskset 1 busybox awk 'BEGIN { held = sprintf("%20000000s", ""); while (1) {} }' busy-container
