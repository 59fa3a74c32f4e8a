FROM acme/python-flask:1
WORKDIR /app
COPY web.py ./
EXPOSE 8000
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "web:app"]
