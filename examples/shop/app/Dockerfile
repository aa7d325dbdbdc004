FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends python3 python3-psycopg2 wget && rm -rf /var/lib/apt/lists/*
ENTRYPOINT ["python3", "-u", "/shop.py"]
COPY shop.py /
