FROM debian:trixie-slim
COPY shop.py /
CMD ["python3", "/shop.py"]
