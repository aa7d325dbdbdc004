FROM gantry-test/debian-flask
WORKDIR /app
COPY notes.py release.txt ./
USER nobody
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "--threads", "4", "notes:app"]
