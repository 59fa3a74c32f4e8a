services:
  base: {labels: [tier=back, bare], build: ./context}
  python: {extends: base, volumes: ["./certs:/certs"], environment: [A=python, C=python]}
