FROM acme/python-rq:1
WORKDIR /app
COPY *.py ./
