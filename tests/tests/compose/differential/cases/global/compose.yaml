services:
  exporter: {image: any, deploy: {mode: global}}
