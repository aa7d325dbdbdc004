services:
  ticker:
    build: app
    command: report
    secrets: [db_password, key]
    x-schedule: {cron: "* * * * *", timezone: Europe/Berlin}
