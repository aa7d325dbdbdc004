services:
  report:
    build: app
    entrypoint: []
    command: sh -c 'nc db 5432 </dev/null'
    x-schedule: {cron: "* * * * *", timezone: Europe/Berlin}
