#!/bin/sh
# Starts the part of Spark that belongs to this instance's role.
set -eu

bin=$(dirname "$PYTHON")
address=$(echo "$GANTRY_HOSTS" | cut -d, -f$((GANTRY_RANK + 1)))
master=spark://$GANTRY_MAIN_HOST:18077

export PYSPARK_PYTHON="$PYTHON" SPARK_LOCAL_DIRS="$PWD" SPARK_DAEMON_MEMORY=128m
# As an option, the secret would show in the list of processes.
export _SPARK_AUTH_SECRET="${SECRET:?}"
# The secret protects neither the REST port nor the web pages. The pages can't be switched off, but listen on SPARK_LOCAL_IP.
export SPARK_DAEMON_JAVA_OPTS="-Dspark.authenticate=true -Dspark.master.rest.enabled=false -Dspark.ui.killEnabled=false"
export SPARK_LOCAL_IP=127.0.0.1

case $GANTRY_ROLE in
master)
  exec "$bin/spark-class" org.apache.spark.deploy.master.Master --host "$address" --port "$PORT0" --webui-port 0
  ;;
worker)
  exec "$bin/spark-class" org.apache.spark.deploy.worker.Worker --host "$address" --webui-port 0 \
    --cores 1 --memory 512m --work-dir "$PWD/work" "$master"
  ;;
driver)
  # Waits for the core of each worker, so that the first to start does not get all the work.
  exec "$bin/spark-submit" --master "$master" --driver-memory 512m --executor-memory 512m \
    --conf spark.driver.host="$address" --conf spark.authenticate=true --conf spark.ui.enabled=false \
    --conf spark.cores.max=$((GANTRY_SIZE - 2)) --conf spark.scheduler.minRegisteredResourcesRatio=1 \
    --conf spark.scheduler.maxRegisteredResourcesWaitingTime=180s \
    --conf spark.log.level=WARN "$EXAMPLE/wordcount.py"
  ;;
esac
