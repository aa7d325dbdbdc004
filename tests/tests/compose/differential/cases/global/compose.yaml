services:
  exporter: {image: any, deploy: {mode: global}, volumes: ["/mnt:/mnt:ro"]}
